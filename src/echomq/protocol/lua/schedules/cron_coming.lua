#!lua flags=no-writes
-- cron coming: read a page of the schedules in `cron` and `plans` that will be due in a time range (protocol §9).
-- KEYS[1] -> cron
-- ARGV[1] -> after ms   ARGV[2] -> until ms   ARGV[3] -> how many to skip   ARGV[4] -> limit
-- returns the total number in the range, {{name, registry, schedule_record} ...}. The records' stamps are the cheaper
--   `unsorted` kind: see schedule_record.lua
-- @include collect_garbage
-- @include schedule_record
-- @include best_effort
local after, total, entries = '(' .. ARGV[1], 0, {}
for _, kind in ipairs({ 'cron', 'plans' }) do
  local skip, room = math.max(ARGV[3] - total, 0), ARGV[4] - #entries
  for _, name in ipairs(best_effort('ZRANGEBYSCORE', base .. kind, after, ARGV[2], 'LIMIT', skip, room) or {}) do
    entries[#entries + 1] = { name, kind, schedule_record(kind, name, true) }
  end
  total = total + (best_effort('ZCOUNT', base .. kind, after, ARGV[2]) or 0)
end
collect_garbage(2 * #entries)
return { total, entries }
