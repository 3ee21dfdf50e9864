-- Find another function that uses a debounce's or throttle's key, so that the sender can be warned (protocol §7).
-- Names are JSON strings. A throttle's key outlasts its job, so `by:<key>` keeps the name for as long.
-- @include dedup_key_holder
local function job_name(payload) return string.match(payload or '', '^{"v":1,"job":(".-"),"') end
-- Return the name of the job that holds the key, if this payload has another.
local function key_sharer(key, payload)
  local name = job_name(payload)
  local holder = name and (dedup_key_holder(key) or dedup_key_holder(key, 'last:'))
  if not holder then return nil end
  local row = read_row(holder, 'payload')
  local other = row and job_name(row[1]) or best_effort('GET', base .. 'by:' .. key)
  return other ~= name and other
end
local function note_throttler(key, payload)
  local name, ttl = job_name(payload), redis.call('PTTL', base .. 'de:' .. key)
  if name and ttl > 0 then redis.call('SET', base .. 'by:' .. key, name, 'PX', string.format('%.0f', ttl)) end
end
