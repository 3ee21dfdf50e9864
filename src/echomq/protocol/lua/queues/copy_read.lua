#!lua flags=no-writes
-- copy read: read keys of a queue by their data type, for copy_write.lua or copy_compare.lua (protocol §7). It stops
-- after about 1 MiB or 2,000 items, even in the middle of a large key. Keys that no longer exist are skipped.
-- KEYS[1] -> any key of the queue
-- ARGV[1] -> the cursor in the first key, or 0   ARGV[2...] -> names of keys, without their base
-- returns how many keys are finished; the cursor in the next key; a MessagePack array of parts, each {name, type,
--   expiry in Unix ms or -1, size, cursor, items}. The items of a sorted set are member, score ...
-- @include collect_garbage
-- @include key_prefix
-- @include key_size
collect_garbage(50)

local function read_part(key, kind, size, cursor)
  if kind == 'string' then return '0', { redis.call('GET', key) } end
  if kind == 'hash' or kind == 'set' then
    return unpack(redis.call(kind == 'hash' and 'HSCAN' or 'SSCAN', key, cursor, 'COUNT', 50))
  end
  local after = cursor + (kind == 'list' and 50 or 500)
  local items = kind == 'list' and redis.call('LRANGE', key, cursor, after - 1)
    or redis.call('ZRANGE', key, cursor, after - 1, 'WITHSCORES')
  return after < size and string.format('%.0f', after) or '0', items
end

local parts, finished, cursor, bytes, count = {}, 0, ARGV[1], 0, 0
while finished < #ARGV - 1 and bytes < 1048576 and count < 2000 do
  local name, from, items = ARGV[finished + 2], cursor, nil
  local kind, size = type_and_size(base .. name)
  cursor = '0'
  if size then
    cursor, items = read_part(base .. name, kind, size, from)
    parts[#parts + 1] = { name, kind, string.format('%.0f', redis.call('PEXPIRETIME', base .. name)), size, from, items }
    for _, item in ipairs(items) do bytes, count = bytes + #item, count + 1 end
  elseif kind ~= 'none' then
    return redis.error_reply('EMQSTATE ' .. base .. name .. ' is a ' .. kind .. ', which cannot be copied')
  end
  if cursor == '0' then finished = finished + 1 end
end
return { finished, cursor, cmsgpack.pack(parts) }
