#!lua
-- copy write: store the parts that copy_read.lua read from another server (protocol §7). A key's first part replaces
-- the key, since a scan may return the same key twice.
-- KEYS[1] -> any key of the queue
-- ARGV[1] -> the parts
-- returns 1
-- @include collect_garbage
-- @include key_prefix
collect_garbage(50)
local COMMANDS = { string = 'SET', hash = 'HSET', set = 'SADD', list = 'RPUSH', zset = 'ZADD' }
for _, part in ipairs(cmsgpack.unpack(ARGV[1])) do
  local name, kind, expiry, _, cursor, items = unpack(part)
  local key = base .. name
  if cursor == '0' then redis.call('UNLINK', key) end
  if kind == 'zset' then
    for i = 1, #items, 2 do items[i], items[i + 1] = items[i + 1], items[i] end
  end
  for i = 1, #items, 1000 do redis.call(COMMANDS[kind], key, unpack(items, i, math.min(i + 999, #items))) end
  if expiry ~= '-1' then redis.call('PEXPIREAT', key, expiry) end
end
return 1
