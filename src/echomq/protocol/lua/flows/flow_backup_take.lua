#!lua flags=allow-oom
-- flow backup take: take over adding the cross-queue flow whose sender is most overdue (protocol §8). The caller gets
-- the same time limit that the sender had. If the flow was never accepted, its backup is deleted.
-- KEYS[1] -> flow:backup
-- returns {digest, number of parts}, with 0 parts if the backup was deleted; or {} if no flow is overdue
-- @include now
-- @include best_effort
local digest = redis.call('ZRANGEBYSCORE', KEYS[1], '-inf', string.format('%.0f', now), 'LIMIT', 0, 1)[1]
if not digest then return {} end
local copy = KEYS[1] .. ':' .. digest
local fields = best_effort('HMGET', copy, 'parts', 'wait_ms') or {}
local parts, wait = tonumber(fields[1] or nil), tonumber(fields[2] or nil)
if not (parts and wait) or redis.call('PTTL', copy) ~= -1 then
  redis.call('ZREM', KEYS[1], digest)
  redis.call('UNLINK', copy)
  return { digest, 0 }
end
redis.call('ZADD', KEYS[1], string.format('%.0f', now + wait), digest)
return { digest, parts }
