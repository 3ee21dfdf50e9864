#!lua
-- cron put: write a schedule to one registry and remove it from the others, unless it changed since it was read
-- (protocol §9).
-- KEYS[1] -> cron     KEYS[2] -> its record
-- ARGV[1] -> name     ARGV[2] -> the stamp read from repeat, or ''   ARGV[3] -> the stamp from cron or plans, or ''
-- ARGV[4] -> the registry it goes to   ARGV[5] -> next run ms, or inf   ARGV[6...] -> field, value ... of its
--   record; an empty value removes the field, except for the template
-- returns 1; 0, without writing, if the schedule has changed since it was read
-- invariant: the name is in one registry; in `cron` and `plans` its history (last run, runs) and the fields of other
--   clients are kept, in `repeat` there are only `every_ms`, `template` and the last run.
-- @include schedule_record
-- @include last_run
-- @include write_fields
-- @include wake
-- @include delete_schedule
local name, kind = ARGV[1], ARGV[4]
local kinds, was = { 'repeat', 'cron', 'plans' }, registry_of(name)
if stamp_of('repeat', name) ~= ARGV[2] or stamp_of(was, name) ~= ARGV[3] then return 0 end
-- Reading the name's score in each registry also checks the registry's key type before the first write.
local is_new = ARGV[2] == '' and ARGV[3] == ''
for _, each in ipairs(kinds) do is_new = not redis.call('ZSCORE', base .. each, name) and is_new end
local record, before = base .. kind .. ':' .. name, base .. was .. ':' .. name
local has_history, last_run = not is_new and is_record(before), {}
if kind == 'repeat' or not has_history then
  if has_history or ARGV[2] ~= '' then last_run = last_run_fields(has_history and before or base .. 'repeat:' .. name) end
  redis.call('DEL', record)
elseif before ~= record then
  redis.call('RENAME', before, record)
end
for _, other in ipairs(kinds) do
  if other ~= kind and not is_new then delete_schedule(other, name) end
end
if #last_run > 0 then redis.call('HSET', record, unpack(last_run)) end
write_fields(record, 6)
redis.call('ZADD', base .. kind, ARGV[5], name)
if ARGV[5] ~= 'inf' then wake_if_first(base .. kind, name) end
return 1
