-- Note how far a job has come (protocol §15). From the first time on it has begun, so its payload loses its expiry.
-- @include read_row
local function note_reached(id, entry)
  local row = row_of(id)
  if redis.call('HSET', row, 'reached', entry) == 0 then return end
  local payload = redis.call('HGET', row, 'payload') or ''
  local expiry = string.match(string.sub(payload, -40), ', ?"expires_ms": ?%d+}$')
  if expiry then redis.call('HSET', row, 'payload', string.sub(payload, 1, -#expiry - 1) .. '}') end
end
