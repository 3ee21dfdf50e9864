#!lua flags=allow-oom
-- worker heartbeat: record that a worker is alive and what it is running (protocol §2). It also unregisters the workers
-- whose last heartbeat is more than `forget ms` old, or that another client dated more than `forget ms` in the future.
-- JSON that is already stored is not written again, which keeps it out of the append-only file and off the replicas.
-- KEYS[1] -> workers   KEYS[2] -> workers:info
-- ARGV[1] -> name      ARGV[2] -> JSON: host, process, queues, active jobs; '' unregisters   ARGV[3] -> forget ms
-- returns how many workers are registered
-- @include key_prefix
-- @include now
local seen, info = base .. 'workers', base .. 'workers:info'
local stored = redis.call('HGET', info, ARGV[1]) -- read before the first write, since the key may have the wrong type
if ARGV[2] == '' then
  redis.call('ZREM', seen, ARGV[1])
  redis.call('HDEL', info, ARGV[1])
else
  redis.call('ZADD', seen, now, ARGV[1])
  if stored ~= ARGV[2] then redis.call('HSET', info, ARGV[1], ARGV[2]) end
end

local oldest, latest = now - tonumber(ARGV[3]), now + tonumber(ARGV[3])
local count = redis.call('ZCARD', seen)
if count == redis.call('ZCOUNT', seen, '(' .. oldest, latest) then return count end

local function drop_workers(from, upto)
  for _, name in ipairs(redis.call('ZRANGEBYSCORE', seen, from, upto, 'LIMIT', 0, 100)) do
    redis.call('ZREM', seen, name)
    redis.call('HDEL', info, name)
  end
end

drop_workers('-inf', oldest)
drop_workers('(' .. latest, '+inf')
return redis.call('ZCARD', seen)
