-- Put a job that has left `active` back into its ordered lane, which waits for it until `due` (protocol §6). `kind` is
-- as in lane_wait.lua. Returns how many jobs became claimable, with the `opened` that leave_place returned.
-- @include make_pending
-- @include pause_lane

local function keep_place(id, group, due, kind, opened)
  redis.call('HSET', row_of(id), 'due_ms', string.format('%.0f', math.max(due, now)))
  if due > now then pause_lane(group, due, id, kind) end
  return make_pending(id, group) + (due > now and 0 or opened)
end
