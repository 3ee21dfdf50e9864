-- A deduplication key belongs to its function (protocol §7). The first function to use a key stores it as it is, as
-- earlier releases do. While that function holds it, any other stores it with its own name appended.
-- @include dedup_key_holder
-- @include other_function

local function holder_of(key)
  if redis.call('EXISTS', base .. 'de:' .. key, base .. 'last:' .. key) == 0 then return nil end
  return dedup_key_holder(key) or dedup_key_holder(key, 'last:')
end

-- Return the form in which the payload's function stores this key at the moment.
local function key_of_function(key, payload)
  local named = named_key(key, payload)
  if holder_of(named) then return named end
  local holder = holder_of(key)
  return holder and other_function(holder, payload, key) and named or key
end

local function note_throttler(key, payload)
  local name, ttl = job_name(payload), redis.call('PTTL', base .. 'de:' .. key)
  if name and ttl > 0 then redis.call('SET', base .. 'by:' .. key, name, 'PX', string.format('%.0f', ttl)) end
end
