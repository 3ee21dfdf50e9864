-- Own ids, which senders choose (protocol §7). `id:<text>` stores the job's id, and is valid only while that job has a
-- row or a result.
-- @include id_is_taken
-- @include other_function

local function own_id_holder(key)
  local id = redis.call('GET', key)
  return id and id_is_taken(id) and id
end

-- Assign an own id to a job. Also give its row an empty `dedup` field, so that every code path that ends the job,
-- including the native module, checks for keys to release.
local function take_own_id(id, text)
  redis.call('SET', base .. 'id:' .. text, id)
  redis.call('HSET', row_of(id), 'own_id', text, 'dedup', '')
end

-- Make the own id's key expire with the job's result; a `ttl` of '0' deletes the key. Call before deleting the row.
local function release_own_id(id, ttl)
  local text, payload = unpack(redis.call('HMGET', row_of(id), 'own_id', 'payload'))
  if not text or best_effort('GET', base .. 'id:' .. text) ~= id then return end
  redis.call('PEXPIRE', base .. 'id:' .. text, ttl)
  local name = ttl ~= '0' and job_name(payload)
  if name then redis.call('SET', base .. 'by:' .. id, name, 'PX', ttl) end
end
