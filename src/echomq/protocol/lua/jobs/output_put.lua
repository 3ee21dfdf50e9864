#!lua
-- output put: append what a run has yielded. The list begins with the run's token. It is safe to repeat.
-- KEYS[1] -> row   KEYS[2] -> row:output, which is also the channel of the hint
-- ARGV[1] -> token   ARGV[2] -> the index of the first item given   ARGV[3] -> keep ms   ARGV[4...] -> items
-- returns how many items the list has, which is where the next call begins; EMQSTALE output token mismatch
-- @include best_effort
if redis.call('HGET', KEYS[1], 'attempts') ~= ARGV[1] then return redis.error_reply('EMQSTALE output token mismatch') end
if redis.call('LINDEX', KEYS[2], 0) ~= ARGV[1] then
  redis.call('UNLINK', KEYS[2])
  redis.call('RPUSH', KEYS[2], ARGV[1])
end
local stored = redis.call('LLEN', KEYS[2]) - 1
local first = 4 + stored - ARGV[2]
if first >= 4 and first <= #ARGV then
  stored = redis.call('RPUSH', KEYS[2], unpack(ARGV, first)) - 1
  best_effort('PUBLISH', KEYS[2], '')
end
redis.call('PEXPIRE', KEYS[2], ARGV[3])
return stored
