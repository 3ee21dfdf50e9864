#!lua
-- output put: append items that a run has yielded (protocol §16). The list begins with the run's token, and a later run
-- replaces the list. Items that are already stored are skipped, so this is safe to repeat. Items that would leave a gap
-- are skipped too. The items are announced only if this server has a subscriber, since a published message also goes to
-- replicas and all cluster nodes.
-- KEYS[1] -> row     KEYS[2] -> row:output
-- ARGV[1] -> token   ARGV[2] -> how many items come before these   ARGV[3] -> the list's TTL in ms
-- ARGV[4] -> channel   ARGV[5] -> the message that announces these items   ARGV[6...] -> items
-- returns {how many items the list has, how many connections got the message}; EMQSTALE output token mismatch
-- @include best_effort
local token, list, channel, push = ARGV[1], KEYS[1] .. ':output', ARGV[4], ARGV[5]
local FIRST_ITEM = 6
if redis.call('HGET', KEYS[1], 'attempts') ~= token then return redis.error_reply('EMQSTALE output token mismatch') end
if redis.call('LINDEX', list, 0) ~= token then
  redis.call('UNLINK', list)
  redis.call('RPUSH', list, token)
end
redis.call('PEXPIRE', list, ARGV[3])
local stored = redis.call('LLEN', list) - 1
local first_new = FIRST_ITEM + stored - ARGV[2]
if first_new < FIRST_ITEM then return { stored, 0 } end
if first_new <= #ARGV then stored = redis.call('RPUSH', list, unpack(ARGV, first_new)) - 1 end
local subscribers = best_effort('PUBSUB', 'NUMSUB', channel)
if not subscribers or subscribers[2] == 0 then return { stored, 0 } end
return { stored, best_effort('PUBLISH', channel, push) or 0 }
