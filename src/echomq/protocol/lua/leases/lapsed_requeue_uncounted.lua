#!lua flags=allow-oom
-- lapsed requeue uncounted: requeue up to 100 jobs whose leases expired, without counting a stall (protocol §5).
-- Workers run lapsed_requeue_or_dead.lua instead.
-- KEYS[1] -> active   KEYS[2] -> pending
-- ARGV[1] -> base (unused)
-- returns the number of jobs requeued
-- @include job_place
-- @include make_pending
-- @include each_lapsed_lease
-- @include ceiling
check_types('pending')
local reaped, claimable = 0, 0
each_lapsed_lease(100, function(id, group)
  claimable = claimable + leave_place(id, group, 'active')
  claimable = claimable + make_pending(id, group)
  reaped = reaped + 1
end)
wake_freed(reaped, claimable)
return reaped
