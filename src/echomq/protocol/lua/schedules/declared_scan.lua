#!lua flags=no-writes
-- declared scan: scan a page of a queue's schedules, and list those that are declared in code (protocol §9).
-- KEYS[1] -> cron
-- ARGV[1] -> cron | plans   ARGV[2] -> its cursor
-- returns now ms, the next cursor, then {name, schedule_record} of each
-- @include now
-- @include best_effort
-- @include schedule_record
local kind = ARGV[1]
local page = best_effort('ZSCAN', base .. kind, ARGV[2], 'COUNT', 100) or { '0', {} }
local out = { now, page[1] }
for i = 1, #page[2], 2 do
  local name = page[2][i]
  -- A schedule is declared in code if its record names the package that declares it. That name is in the field `owner`,
  -- or in the field `resting` while the schedule is stopped because it is being moved.
  local owners = best_effort('HMGET', base .. kind .. ':' .. name, 'owner', 'resting') or {}
  if (owners[1] or owners[2]) and registry_of(name) == kind then
    out[#out + 1] = { name, schedule_record(kind, name) }
  end
end
return out
