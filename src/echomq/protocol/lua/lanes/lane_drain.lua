#!lua flags=allow-oom
-- lane drain: delete up to `limit` of a lane's pending jobs (protocol §6, §8). Active jobs and other lanes stay, as do
-- jobs whose parent has a key of the wrong type.
-- For the jobs without a lane, see drain.lua.
-- KEYS[1] -> base key of the queue (any key of it)   KEYS[2] -> lane   KEYS[3] -> ring
-- ARGV[1] -> group   ARGV[2] -> limit
-- returns the number deleted, which is below the limit once nothing is left to delete
-- @include collect_garbage
-- @include lane_names
-- @include delete_waiting
-- @include check_types
-- @include lane_wait
collect_garbage(12)
local before = check_lane_types(ARGV[1])
local drained = delete_waiting(lane_of(ARGV[1]), tonumber(ARGV[2]))
end_wait_for_gone_job(ARGV[1])
update_ring(ARGV[1], before)
if drained > 0 then forget_lane_if_unused(ARGV[1]) end
return drained
