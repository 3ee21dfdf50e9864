#!lua flags=no-writes
-- copy compare: check that this server has the parts that copy_read.lua read from another server (protocol §7). A key
-- that has expired here does not count as a difference.
-- KEYS[1] -> any key of the queue
-- ARGV[1] -> the parts
-- returns the first key that differs, or ''
-- @include collect_garbage
-- @include now
-- @include key_prefix
-- @include key_size
collect_garbage(50)

local function has_items(key, kind, cursor, items)
  if kind == 'string' then return redis.call('GET', key) == items[1] end
  local listed = kind == 'list' and redis.call('LRANGE', key, cursor, cursor + #items - 1)
  for i = 1, #items, (kind == 'hash' or kind == 'zset') and 2 or 1 do
    if kind == 'list' and listed[i] ~= items[i] then return false end
    if kind == 'set' and redis.call('SISMEMBER', key, items[i]) == 0 then return false end
    if kind == 'hash' and redis.call('HGET', key, items[i]) ~= items[i + 1] then return false end
    -- Compare scores as numbers, because different servers format the same score differently.
    if kind == 'zset' and tonumber(redis.call('ZSCORE', key, items[i]) or nil) ~= tonumber(items[i + 1]) then return false end
  end
  return true
end

for _, part in ipairs(cmsgpack.unpack(ARGV[1])) do
  local name, kind, expiry, size, cursor, items = unpack(part)
  local key = base .. name
  local kind_here, size_here = type_and_size(key)
  local has_expired = kind_here == 'none' and expiry ~= '-1' and tonumber(expiry) <= now
  local is_alike = kind_here == kind and size_here == size and redis.call('PEXPIRETIME', key) == tonumber(expiry)
  if not has_expired and not (is_alike and has_items(key, kind, cursor, items)) then return key end
end
return ''
