-- Keep a finished parent's subkeys for a day, to guard against redelivered notices (protocol §8). If the parent is an
-- app's job, its children's results expire no later than its own result, and only their ids are kept for the day. The
-- subkeys of a job that used gather are deleted at once (protocol §15). Call before deleting the row.
local GUARD_MS = 86400000

local function is_envelope(payload) return string.find(payload or '', '^%s*{%s*"v"%s*:%s*1%s*,%s*"job"%s*:') end

local function expire_values(row, ttl)
  local children = best_effort('HKEYS', row .. ':processed') or {}
  local ids = row .. (ttl == '0' and ':processed' or ':expired')
  if ttl == '0' then redis.call('UNLINK', ids) else redis.call('PEXPIRE', row .. ':processed', ttl) end
  for first = 1, #children, 1000 do
    local fields = {}
    -- Replace each child's result with the marker `!expired`. An empty string would not do, because a stalled run of
    -- the parent would read it as the result None.
    for i = first, math.min(first + 999, #children) do fields[#fields + 1], fields[#fields + 2] = children[i], '!expired' end
    best_effort('HSET', ids, unpack(fields))
  end
  redis.call('PEXPIRE', ids, GUARD_MS)
end

local function expire_parent_keys(row, ttl)
  if redis.call('EXISTS', row .. ':dependencies') == 0 then return end
  local subkeys = { row .. ':dependencies', row .. ':processed', row .. ':failed', row .. ':unsuccessful' }
  if redis.call('HEXISTS', row, 'child_news') == 1 then return redis.call('UNLINK', unpack(subkeys)) end
  for _, subkey in ipairs(subkeys) do redis.call('PEXPIRE', subkey, GUARD_MS) end
  if tonumber(ttl) < GUARD_MS and is_envelope(redis.call('HGET', row, 'payload')) then expire_values(row, ttl) end
end
