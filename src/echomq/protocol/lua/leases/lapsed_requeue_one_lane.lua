#!lua flags=allow-oom
-- lapsed requeue one lane: requeue one lane's jobs whose leases expired, scanning at most `limit` leases (protocol §6).
-- Workers run lapsed_requeue_or_dead.lua instead.
-- KEYS[1] -> active   KEYS[2] -> base key of the queue (any key of it)
-- ARGV[1] -> group    ARGV[2] -> limit
-- returns the number of jobs requeued
-- @include now
-- @include job_place
-- @include make_pending
-- @include check_types
-- @include ceiling
check_lane_types(ARGV[1])
local reaped, claimable = 0, 0
for _, id in ipairs(redis.call('ZRANGEBYSCORE', KEYS[1], '-inf', now, 'LIMIT', 0, ARGV[2])) do
  local row = read_row(id, 'state', 'group')
  if not row then
    -- @include count_missing
    count_missing(redis.call('ZREM', KEYS[1], id))
  elseif row[2] == ARGV[1] then
    claimable = claimable + leave_place(id, row[2], 'active')
    claimable = claimable + make_pending(id, row[2])
    reaped = reaped + 1
  end
end
wake_freed(reaped, claimable)
return reaped
