#!lua flags=allow-oom
-- cron scan: scan a page of a queue's schedules, and list those whose next run may be wrong because the time-zone data
-- changed or the clock went back (protocol §9). Also removes schedules from `plans` that another client has replaced.
-- KEYS[1] -> cron
-- ARGV[1] -> the registry: 1 repeat, 2 cron, 3 plans   ARGV[2] -> its cursor
-- ARGV[3] -> how many ms in the future a record's times may be before the schedule is listed
-- returns the next registry or 0, its cursor, then {name, tz, slot ms, offset ms} per schedule; all but the name are ''
--   if the client must read the record itself; then the jobs that the page's schedules will send, each with the names
--   of a few of those schedules, as a JSON object, which is cheaper to return and to parse than nested lists
-- @include collect_garbage
-- @include now
-- @include best_effort
-- @include schedule_record
-- @include delete_schedule
local kinds, place, cursor = { 'repeat', 'cron', 'plans' }, tonumber(ARGV[1]), ARGV[2]
local found, seen, latest = {}, 0, now + ARGV[3]
local senders, MAX_SENDERS = {}, 10

local function is_ahead(times) return tonumber(string.match(times or '', '%d+$') or 0) > latest end

local function check(kind, name, score)
  if kind == 'plans' and registry_of(name) ~= kind then return delete_schedule(kind, name) end
  local since, gap, ended, tz, slot, offset, template = unpack(best_effort(
    'HMGET', base .. kind .. ':' .. name, 'since_ms', 'gap', 'ended_ms', 'tz', 'slot_ms', 'slot_offset', 'template'
  ) or {})
  local job = score ~= 'inf' and template and string.match(template, '^{"v":1,"job":"([^"\\]+)"')
  local names = job and senders[job]
  if job and not names then senders[job] = { name } end
  if names and #names < MAX_SENDERS then names[#names + 1] = name end
  if is_ahead(since) or is_ahead(gap) or is_ahead(ended) then
    found[#found + 1] = { name, '', '', '' }
  elseif slot and tz and tz ~= 'UTC' then
    local of, ms = string.match(offset or '', '^(%d+) (%-?%d+)$')
    found[#found + 1] = of == slot and #offset < 30 and { name, tz, slot, ms } or { name, '', '', '' }
  end
end

while kinds[place] and seen < 50 do
  local page = best_effort('ZSCAN', base .. kinds[place], cursor, 'COUNT', 50) or { '0', {} }
  for i = 1, #page[2], 2 do check(kinds[place], page[2][i], page[2][i + 1]) end
  cursor, seen = page[1], seen + 1 + #page[2] / 2
  if cursor == '0' then place = place + 1 end
end
collect_garbage(seen)
return { kinds[place] and place or 0, cursor, found, cjson.encode(senders) }
