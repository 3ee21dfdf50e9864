-- Put a job that has left `active` back into its ordered lane, which waits for it until `due` (protocol §6). `kind` is
-- as in lane_wait.lua. Returns how many of the lane's jobs are claimable.
-- @include make_pending
-- @include pause_lane

local function keep_place(id, group, due, kind)
  redis.call('HSET', row_of(id), 'due_ms', string.format('%.0f', math.max(due, now)))
  if due > now then pause_lane(group, due, id, kind) end
  make_pending(id, group)
  return lane_claimable(group)
end
