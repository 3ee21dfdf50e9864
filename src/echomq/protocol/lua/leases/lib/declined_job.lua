-- If a job has not been claimed or moved since it was declined, return some of its row's fields by name, with its `id`,
-- and its score in `schedule` as `delay_ends` (protocol §5). Otherwise return nil.
-- @include read_row

local function declined_job(id)
  local row = read_row(id, 'attempts', 'state', 'group', 'behind', 'declined', 'due_ms')
  local attempts, state, group, behind, last_decline, stored_due = unpack(row or {})
  local token, due = string.match(last_decline or '', '^(%d+) (%d+) ')
  if not token or token ~= attempts then return end
  local delay_ends, due_ms = tonumber(redis.call('ZSCORE', base .. 'schedule', id) or nil), tonumber(stored_due or nil)
  if tonumber(due) ~= (delay_ends or due_ms) then return end
  local job = { id = id, attempts = tonumber(token), state = state, group = group, behind = behind }
  job.due_ms, job.delay_ends = due_ms or tonumber(due), delay_ends
  return job
end
