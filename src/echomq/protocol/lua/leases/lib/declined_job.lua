-- If a job has not been claimed or moved since it was declined, return some of its row's fields by name, with its `id`,
-- and its score in `schedule` as `delay_ends` (protocol §5). Otherwise return nil.
-- @include read_row

local function declined_job(id)
  local row = read_row(id, 'attempts', 'state', 'group', 'behind', 'declined', 'due_ms')
  local token, due = string.match(row and row[5] or '', '^(%d+) (%d+) ')
  if not token or token ~= row[1] then return end
  local delay_ends, due_ms = tonumber(redis.call('ZSCORE', base .. 'schedule', id) or nil), tonumber(row[6] or nil)
  if tonumber(due) ~= (delay_ends or due_ms) then return end
  local job = { id = id, attempts = tonumber(token), state = row[2], group = row[3], behind = row[4] }
  job.due_ms, job.delay_ends = due_ms or tonumber(due), delay_ends
  return job
end
