#!lua flags=no-writes
-- rate ttl: how long until the rate limit allows claims again (protocol §7).
-- KEYS[1] -> limiter   KEYS[2] -> meta
-- ARGV[1] -> max, or 0 to use the max in meta
-- returns the ms left of the window if it has max starts or more, else 0
-- @include rate_window
local max = tonumber(ARGV[1])
if max == 0 then max = tonumber(redis.call('HGET', base .. 'meta', 'max') or nil) or 0 end
local spent, ends = read_window()
return max > 0 and spent >= max and ends - now or 0
