-- Append events to the row's `runs`, the timeline of when a resumable job was due, began a run, and began a wait
-- (protocol §15). Takes a letter and a time for each event. An event is skipped if it has no time, or is earlier than
-- the last recorded event. Returns the field's new value, if there is one.
-- @include read_row
local function base36(number)
  local digit = number % 36
  local last = string.sub('0123456789abcdefghijklmnopqrstuvwxyz', digit + 1, digit + 1)
  return number < 36 and last or base36((number - digit) / 36) .. last
end

local function note_run_times(id, ...)
  local row, events = row_of(id), { ... }
  local last, text = string.match(redis.call('HGET', row, 'runs') or '', '^(%d+) (.*)')
  last, text = tonumber(last), text or ''
  for i = 1, #events, 2 do
    local at = events[i + 1]
    if at and at >= (last or 0) then text, last = text .. events[i] .. base36(at - (last or at)), at end
  end
  -- Keep only the latest events, because a job may run any number of times.
  text = string.match(string.sub(text, -math.min(16 * redis.call('HLEN', row), 2048)), '%u.*')
  if not text then return end
  local runs = string.format('%.0f ', last) .. text
  redis.call('HSET', row, 'runs', runs)
  return runs
end
