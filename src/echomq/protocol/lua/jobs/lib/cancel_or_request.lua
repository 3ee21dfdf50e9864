-- Make a job dead as cancelled, or ask its worker to cancel it. For the replies, see cancel_job.lua.
-- Workers subscribe only to `cancels`, so the event for an active job is also published there (protocol §10).
-- @include now
-- @include job_place
-- @include check_types
-- @include move_to_dead
-- @include publish_event

local function publish_cancelled(id, reason, state)
  local event = { event = 'cancelled', job = id, error = reason, state = state }
  publish_event(event)
  if state == 'active' then best_effort('PUBLISH', base .. 'cancels', cjson.encode(event)) end
end

local function cancel_or_request(id, reason)
  local row = read_row(id, 'state', 'group', 'due', 'at', 'in')
  if not row then return -1 end
  if redis.call('ZSCORE', base .. 'dead', id) then return 'dead' end
  local place = place_of(id, row[2])
  if place == 'active' then
    redis.call('HSET', row_of(id), 'cancel', reason)
    publish_cancelled(id, reason, 'active')
    return 'requested'
  end
  check_types('schedule', 'dead')
  check_lane_types(row[2])
  local has_parent = check_parent_types(id)
  if place then leave_place(id, row[2], place) end
  -- Keep the job's time for reprocess. A follower's own time is in `due`, and a waiting parent's in `at` or `in`.
  local due = row[3] or redis.call('ZSCORE', base .. 'schedule', id)
  if row[1] == 'awaiting_children' then due = row[4] or row[5] and math.min(now + row[5], 2 ^ 53 - 1) end
  if due then redis.call('HSET', row_of(id), 'due_ms', string.format('%.0f', due)) end
  redis.call('ZREM', base .. 'schedule', id)
  if row[1] == 'awaiting_children' then best_effort('ZREM', base .. 'flow:parents', id) end
  move_to_dead(id, reason, has_parent)
  publish_cancelled(id, reason, 'dead')
  return 'buried'
end
