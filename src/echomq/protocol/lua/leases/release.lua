#!lua flags=allow-oom
-- release: make an active job pending again; attempts and failures are unchanged (protocol §5). A job cancelled
-- meanwhile becomes dead.
-- release_parent.lua and release_schedule.lua are unrelated: they end the wait of a parent and of a schedule.
-- KEYS[1] -> row   KEYS[2] -> active   KEYS[3] -> pending
-- ARGV[1] -> id    ARGV[2] -> token    ARGV[3] -> base (unused)
-- ARGV[4] -> optional: the job's claim time, to refund the rate limit for a job that has not started
-- returns 1; dead: it was cancelled; EMQSTALE job gone; EMQSTALE release token mismatch; EMQSTATE release not active
-- @include hand_back
-- @include make_pending
local reply, group, opened = hand_back('release', ARGV[1], ARGV[2], 'pending')
if reply then return reply end
wake_freed(1, opened + make_pending(ARGV[1], group))
if ARGV[4] then
  -- Included inside this block so that a call without a refund avoids the cost of defining these functions.
  -- @include refund_rate
  refund_unstarted(ARGV[1], ARGV[4], group)
end
return 1
