#!lua flags=no-writes
-- view blocked: list the schedules that an unfinished job has been blocking for a long time (protocol §9).
-- KEYS[1] -> metrics:blocked
-- ARGV[1] -> the most entries to check
-- returns now ms, then {name, the job's id, its state} per schedule, in the order in which they became blocked
-- @include now
-- @include best_effort
-- @include read_row
-- @include schedule_record
local out = { now }
for _, name in ipairs(best_effort('ZRANGE', KEYS[1], '-inf', now, 'BYSCORE', 'LIMIT', 0, ARGV[1]) or {}) do
  local registry = base .. registry_of(name)
  local has_next_run = (best_effort('ZSCORE', registry, name) or 'inf') ~= 'inf'
  local id = has_next_run and best_effort('HGET', registry .. ':' .. name, 'blocked_by')
  local state = id and best_effort('HGET', row_of(id), 'state')
  if state and state ~= 'dead' then out[#out + 1] = { name, id, state } end
end
return out
