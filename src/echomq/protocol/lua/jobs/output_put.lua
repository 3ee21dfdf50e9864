#!lua
-- output put: append items that a run has yielded (protocol §16). The list begins with the run's token, and a later run
-- replaces the list. Items that are already stored are skipped, so this is safe to repeat. Items that would leave a gap
-- are skipped too. The items are announced only if this server has a subscriber, since a published message also goes to
-- replicas and all cluster nodes.
-- If two workers have the same token, only one may write, or the list would mix their items. So the first write records
-- its worker in `started`, unless a renewal of the lease has done that already.
-- KEYS[1] -> row     KEYS[2] -> row:output
-- ARGV[1] -> token   ARGV[2] -> how many items come before these   ARGV[3] -> the list's TTL in ms
-- ARGV[4] -> channel   ARGV[5] -> the message that announces these items
-- ARGV[6] -> the worker's name, or ''   ARGV[7] -> ms since the run began   ARGV[8...] -> items
-- returns {how many items the list has, how many connections got the message}; EMQSTALE output token mismatch
-- @include best_effort
-- @include same_token
local token, list, channel, push, worker = ARGV[1], KEYS[1] .. ':output', ARGV[4], ARGV[5], ARGV[6]
local FIRST_ITEM = 8
local attempts, started = unpack(redis.call('HMGET', KEYS[1], 'attempts', 'started'))
if attempts ~= token or runs_elsewhere(started, token, worker) then
  return redis.error_reply('EMQSTALE output token mismatch')
end
if redis.call('LINDEX', list, 0) ~= token then
  if worker ~= '' and string.match(started or '', '^%d+') ~= token then
    -- Included inside this block so that only a run's first write reads the clock.
    -- @include now
    redis.call('HSET', KEYS[1], 'started', token .. string.format(' %.0f ', now - ARGV[7]) .. worker)
  end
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
