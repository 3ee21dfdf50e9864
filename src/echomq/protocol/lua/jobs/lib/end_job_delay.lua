-- Make a delayed job pending now, or end its ordered lane's wait for it (protocol §5, §6). `state`, `group` and `behind`
-- are the fields of its row. Returns how many jobs became claimable.
-- @include now
-- @include make_pending
-- @include check_types
-- @include lane_wait

local function end_job_delay(id, state, group, behind)
  if move_lane_wait(group, id, now) or state ~= 'scheduled' or behind then return 0 end
  check_types('pending')
  check_lane_types(group)
  if redis.call('ZREM', base .. 'schedule', id) == 0 then return 0 end
  redis.call('HSET', row_of(id), 'due_ms', string.format('%.0f', now))
  return make_pending(id, group)
end
