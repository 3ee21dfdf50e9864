-- Remove the expiry from a job's payload (protocol §13).
-- @include read_row

local function drop_expiry(id)
  local payload = redis.call('HGET', row_of(id), 'payload') or ''
  local expiry = string.match(string.sub(payload, -40), ', ?"expires_ms": ?%d+}$')
  if expiry then redis.call('HSET', row_of(id), 'payload', string.sub(payload, 1, -#expiry - 1) .. '}') end
end
