-- Schedule an active job for `due` (protocol §5). Returns nil on success, or else the reply from hand_back.
-- @include now
-- @include hand_back

local function delay_job(id, token, due)
  local reply, _, opened = hand_back('delay', id, token, 'schedule')
  if reply then return reply end
  redis.call('HSET', row_of(id), 'state', 'scheduled', 'due_ms', string.format('%.0f', math.max(due, now)))
  redis.call('ZADD', base .. 'schedule', due, id)
  wake_freed(1, opened)
  wake_if_first(base .. 'schedule', id)
end
