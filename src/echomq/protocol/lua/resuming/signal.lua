#!lua
-- signal: store a signal's value for a job, and make the job due if it is waiting for that signal (protocol §15).
-- For a second wait after a timeout, see signal_again.lua.
-- KEYS[1] -> row
-- ARGV[1] -> id   ARGV[2] -> entry   ARGV[3] -> value   ARGV[4] -> maximum total bytes of values
-- ARGV[5] -> maximum number of entries
-- returns 1; 0 if the job is gone, already has this signal, or timed out waiting for it; EMQSTATE memo is full
-- @include memo
-- @include end_wait
local id, entry, most_names = ARGV[1], ARGV[2], tonumber(ARGV[5])
local row = read_row(id, 'waits', 'memo_size')
if not row or redis.call('HEXISTS', KEYS[1], 'm:' .. entry) == 1 then return 0 end
local names = 0
for _, field in ipairs(redis.call('HLEN', KEYS[1]) >= most_names and memo_fields(id) or {}) do
  if string.sub(field, 1, 7) ~= 'm:sent:' then names = names + 1 end
end
local has_room = names < most_names or row[1] == entry
if not (has_room and put_entry(id, entry, ARGV[3], STAMP, tonumber(row[2] or nil) or 0, ARGV[4])) then
  return redis.error_reply('EMQSTATE memo is full')
end
if row[1] == entry then end_wait(id) end
return 1
