#!lua flags=no-writes
-- view lane sizes: read only what lanes are ranked by, at one command per lane (protocol §6).
-- KEYS[1] -> any key of the queue
-- ARGV -> group ...
-- returns a list per lane: group; pending count; active count and name, each nil if absent
-- @include key_prefix
local active, names = redis.call('HMGET', base .. 'gactive', unpack(ARGV)), redis.call('HMGET', base .. 'lanes', unpack(ARGV))
local out = {}
for i, group in ipairs(ARGV) do
  out[i] = { group, redis.call('ZCARD', base .. 'g:' .. group .. ':pending'), active[i], names[i] }
end
return out
