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
local is_readable, spent, ends = pcall(read_window)
for i = 1, #ARGV, 2 do
  if ARGV[i + 1] == '' then redis.call('HDEL', KEYS[1], ARGV[i]) else redis.call('HSET', KEYS[1], ARGV[i], ARGV[i + 1]) end
end
local new_period = parse_number(redis.call('HGET', KEYS[1], 'period_ms') or nil)
local cut = new_period and is_readable and ends and ends > now + new_period
if cut then write_window(spent, now + new_period) end
if not new_period then redis.call('HDEL', KEYS[1], 'window') end
wake(math.max(claimable() - before, cut and 1 or 0))
return 1
