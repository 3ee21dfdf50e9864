-- Make a waiting job due now (protocol §15). If it is dead, it is due when it is reprocessed.
-- @include read_row
-- @include now
-- @include wake
local function end_wait(id)
  redis.call('HSET', row_of(id), 'due_ms', string.format('%.0f', now))
  if best_effort('ZADD', base .. 'schedule', 'XX', 'LT', 'CH', now, id) == 1 then wake_if_first(base .. 'schedule', id) end
end
