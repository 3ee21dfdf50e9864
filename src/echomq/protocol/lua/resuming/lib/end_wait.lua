-- Make a job that waits for a signal or a gather due now (protocol §15). This only changes its due time: promote.lua
-- then makes it pending. A dead job stays dead, and is due as soon as it is retried. See also end_delay.lua.
-- @include read_row
-- @include now
-- @include wake

local function end_wait(id)
  redis.call('HSET', row_of(id), 'due_ms', string.format('%.0f', now))
  if best_effort('ZADD', base .. 'schedule', 'XX', 'LT', 'CH', now, id) == 1 then wake_if_first(base .. 'schedule', id) end
end
