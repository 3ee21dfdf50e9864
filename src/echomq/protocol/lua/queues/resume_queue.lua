#!lua flags=allow-oom
-- resume queue: unpause a queue, so that its jobs can be claimed again (protocol §7).
-- KEYS[1] -> meta
-- returns 1
-- @include rate_ceiling_pause
if redis.call('HDEL', KEYS[1], 'paused') == 1 then wake(claimable()) end
return 1
