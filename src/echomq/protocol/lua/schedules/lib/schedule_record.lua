-- A schedule's stamp is a hash of its score and all its fields, so it reveals any change (protocol §9).
-- @include key_prefix

-- Return a record's fields as a flat list, and whether the record is a hash.
local function flat_fields(key)
  local flat = redis.pcall('HGETALL', key)
  return flat.err and { 'wrong', 'type' } or flat, #flat > 0
end

local function stamp_from(score, flat) return redis.sha1hex(cmsgpack.pack(score, flat)) end

-- Return a record's fields by name (false if it is not a hash), its stamp, and its fields as a flat list. An `unsorted`
-- stamp is cheaper, but also changes if the server merely reorders the hash.
local function stamped_fields(key, score, unsorted)
  local values, flat, is_hash = {}, flat_fields(key)
  if score == '' and #flat == 0 then return false, '', flat end
  for i = 1, #flat, 2 do values[flat[i]] = flat[i + 1] end
  if not unsorted then
    local names = {}
    for i = 1, #flat / 2 do names[i] = flat[2 * i - 1] end
    table.sort(names)
    for i = 1, #names do flat[2 * i - 1], flat[2 * i] = names[i], values[names[i]] end
  end
  return is_hash and values, stamp_from(score, flat), flat
end

-- Return {score or '', stamp, field, value ...} for a schedule, or {} if it has neither record nor score.
local function schedule_record(kind, name)
  local score = redis.pcall('ZSCORE', base .. kind, name)
  if type(score) ~= 'string' then score = '' end
  local _, stamp, out = stamped_fields(base .. kind .. ':' .. name, score)
  if stamp == '' then return out end
  table.insert(out, 1, stamp)
  table.insert(out, 1, score)
  return out
end

-- stamp_of returns a schedule's stamp, or '' for an unknown name. is_record returns whether a key is a hash, since
-- another client may have stored any type there.
local function stamp_of(kind, name) return schedule_record(kind, name)[2] or '' end

local function is_record(key) return redis.call('TYPE', key).ok == 'hash' end

-- Return whether to look for a schedule in `cron` or in `plans`; the caller checks `repeat` separately. Other clients
-- do not know `plans`, so they can register the same name elsewhere and leave an outdated record there. A record in
-- `plans` therefore counts only if the name has no record in another registry.
local function registry_of(name)
  if redis.call('EXISTS', base .. 'plans:' .. name) == 0 then return 'cron' end
  return redis.call('EXISTS', base .. 'repeat:' .. name, base .. 'cron:' .. name) == 0 and 'plans' or 'cron'
end
