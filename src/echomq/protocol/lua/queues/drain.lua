#!lua flags=allow-oom
-- drain: delete up to `limit` flat pending jobs and, on request, scheduled ones (protocol §7, §8). Active jobs, lanes
-- and schedules stay, as do jobs whose parent has a key of the wrong type.
-- For a lane's jobs, see lane_drain.lua.
-- KEYS[1] -> base key of the queue (any key of it)   KEYS[2] -> pending   KEYS[3] -> schedule, optional
-- ARGV[1] -> limit
-- returns the number deleted. Deleting a child can release its parent, which is then deleted too, so a number below the
--   limit means that nothing is left to delete
-- @include collect_garbage
-- @include delete_waiting
-- @include check_types
collect_garbage(12)
check_types('pending', 'schedule', 'dead')
local left = tonumber(ARGV[1])
local drained = 0
repeat
  drained = drained + (KEYS[3] and delete_waiting(base .. 'schedule', left - drained) or 0)
  local pending = delete_waiting(base .. 'pending', left - drained)
  drained = drained + pending
until pending == 0 or not KEYS[3] -- a pending job may have released its parent into `schedule`
return drained
