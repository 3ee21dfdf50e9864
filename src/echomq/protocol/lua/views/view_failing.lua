#!lua flags=no-writes
-- view failing: list the jobs that have failed and have neither completed nor died since (protocol §2).
-- KEYS[1] -> metrics:failing
-- ARGV[1] -> the most entries to check
-- returns id, failures per job, latest retry time first
-- @include read_row
-- @include best_effort
local out = {}
for _, id in ipairs(best_effort('ZRANGE', KEYS[1], 0, ARGV[1] - 1, 'REV') or {}) do
  local row = read_row(id, 'state', 'failures')
  if row and row[1] ~= 'dead' and row[2] then out[#out + 1], out[#out + 2] = id, row[2] end
end
return out
