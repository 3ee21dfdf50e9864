#!lua flags=no-writes
-- view backfills: read some of the jobs that a schedule's backfills have sent, with their states (protocol §2).
-- KEYS[1] -> backfills:<name>
-- ARGV[1] -> the index of the first entry   ARGV[2] -> how many entries to read
-- returns each entry, followed by a space and its job's state. A completed job is absent once its result has expired.
-- @include read_row
local entries = redis.call('LRANGE', KEYS[1], ARGV[1], ARGV[1] + ARGV[2] - 1)
for n, entry in ipairs(entries) do
  local id = string.match(entry, '%S+$')
  local row = read_row(id, 'state')
  local state = row and (row[1] or 'unknown') or redis.call('EXISTS', row_of(id) .. ':result') == 1 and 'completed'
  entries[n] = entry .. ' ' .. (state or 'absent')
end
return entries
