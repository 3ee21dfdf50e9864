-- Set a job's expiry to `due` plus its `expires_in`. Used when a job that was waiting for its children or its
-- deduplication key becomes due (protocol §7, §8).
-- @include read_row
-- @include expiry

local function restart_expiry(id, due)
  local row = read_row(id, 'payload', 'expires_in')
  local span = row and row[1] and tonumber(row[2] or nil)
  if span then redis.call('HSET', row_of(id), 'payload', expiring_at(row[1], due + span)) end
end
