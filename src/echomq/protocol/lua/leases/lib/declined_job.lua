-- If a job has not been claimed or moved since it was declined, return its `state`, `group`, `behind` and `due_ms` by
-- name, and its score in `schedule` as `delay_ends` (protocol §5). Otherwise return nil.
-- @include read_row

local function declined_job(id)
  local row = read_row(id, 'attempts', 'state', 'group', 'behind', 'declined', 'due_ms')
  local token, due = string.match(row and row[5] or '', '^(%d+) (%d+) ')
  if not token or token ~= row[1] then return end
  local delay_ends, due_ms = tonumber(redis.call('ZSCORE', base .. 'schedule', id) or nil), tonumber(row[6] or nil)
  if tonumber(due) ~= (delay_ends or due_ms) then return end
  return { state = row[2], group = row[3], behind = row[4], due_ms = due_ms or tonumber(due), delay_ends = delay_ends }
end
