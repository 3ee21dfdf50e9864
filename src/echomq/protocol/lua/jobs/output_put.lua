#!lua
-- output put: append items that a run has yielded (protocol §16). The list begins with the run's token, and a later run
-- replaces it. Items that it already has are skipped, so this is safe to repeat. Items that would leave a gap are too.
-- KEYS[1] -> row     KEYS[2] -> row:output
-- ARGV[1] -> token   ARGV[2] -> how many items come before these   ARGV[3] -> keep ms   ARGV[4...] -> items
-- returns how many items the list has; EMQSTALE output token mismatch
local token, list = ARGV[1], KEYS[1] .. ':output'
if redis.call('HGET', KEYS[1], 'attempts') ~= token then return redis.error_reply('EMQSTALE output token mismatch') end
if redis.call('LINDEX', list, 0) ~= token then
  redis.call('UNLINK', list)
  redis.call('RPUSH', list, token)
end
local stored = redis.call('LLEN', list) - 1
local first_new = 4 + stored - ARGV[2]
if first_new >= 4 and first_new <= #ARGV then stored = redis.call('RPUSH', list, unpack(ARGV, first_new)) - 1 end
redis.call('PEXPIRE', list, ARGV[3])
return stored
