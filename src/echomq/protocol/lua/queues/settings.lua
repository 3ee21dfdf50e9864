#!lua flags=allow-oom
-- settings: set the queue's pause, concurrency limit, rate limit and retention in `meta`; an empty value removes a
-- field (protocol §7). The current rate window is shortened to the new period if necessary, and a wake is then pushed
-- for workers that sleep until its old end.
-- KEYS[1] -> meta
-- ARGV -> field, value ...
-- returns 1
-- @include rate_ceiling_pause
-- @include parse_number
local before = claimable()
for i = 1, #ARGV, 2 do
  if ARGV[i + 1] == '' then redis.call('HDEL', KEYS[1], ARGV[i]) else redis.call('HSET', KEYS[1], ARGV[i], ARGV[i + 1]) end
end
local after = claimable()
local ends = parse_number(redis.call('HGET', KEYS[1], 'period_ms') or nil)
local cut = ends and redis.call('PTTL', base .. 'limiter') > ends
if cut then redis.call('PEXPIRE', base .. 'limiter', ends) end
wake(math.max(after - before, cut and 1 or 0))
return 1
