-- Return the function name of the job that holds a deduplication key, if it differs from the payload's (protocol §7).
-- @include dedup_key_holder
-- @include other_function

local function key_sharer(key, payload)
  if redis.call('EXISTS', base .. 'de:' .. key, base .. 'last:' .. key) == 0 then return nil end
  local holder = dedup_key_holder(key) or dedup_key_holder(key, 'last:')
  return holder and other_function(holder, payload, key)
end

local function note_throttler(key, payload)
  local name, ttl = job_name(payload), redis.call('PTTL', base .. 'de:' .. key)
  if name and ttl > 0 then redis.call('SET', base .. 'by:' .. key, name, 'PX', string.format('%.0f', ttl)) end
end
