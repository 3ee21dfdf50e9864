-- A job is locked while a worker's `:lock` key or the row's `lock` field exists (protocol §7). The field counts only on
-- servers with hash-field TTL; elsewhere it would never expire. Both are removed when the job stops being active.
-- @include read_row

local function locked(id, field)
  if redis.call('EXISTS', row_of(id) .. ':lock') == 1 then return true end
  return field and not redis.pcall('HPTTL', row_of(id), 'FIELDS', 1, 'lock').err
end

local function unlock(id)
  redis.call('DEL', row_of(id) .. ':lock')
  redis.call('HDEL', row_of(id), 'lock')
end
