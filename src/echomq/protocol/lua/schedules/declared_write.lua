#!lua
-- declared write: set the next run and some fields of a schedule that is declared in code, or delete it (protocol §9).
-- Moving such a schedule to another name or queue takes several steps, which schedule_handover.py decides, and several
-- workers may try the same step at once. So each worker passes the stamp that it read, and nothing is written if the
-- schedule has changed since.
-- KEYS[1] -> cron   KEYS[2] -> its record
-- ARGV[1] -> name   ARGV[2] -> the stamp that was read, or '' to create it   ARGV[3] -> cron | plans
-- ARGV[4] -> next run ms, inf, or '' to delete it   ARGV[5...] -> field, value ...; an empty value removes the field
-- returns 1; 0, without writing, if the schedule has changed or is in repeat
-- invariant: the name is in one registry; it is in `declared` after a write, and not after a deletion.
-- @include schedule_record
-- @include delete_schedule
-- @include write_fields
-- @include wake
local name, kind, score = ARGV[1], ARGV[3], ARGV[4]
local was = registry_of(name)
if stamp_of('repeat', name) ~= '' or stamp_of(was, name) ~= ARGV[2] then return 0 end
-- Read both registries, so that a key of the wrong type fails the call before anything is written.
redis.call('ZCARD', base .. 'cron')
redis.call('ZCARD', base .. 'plans')
redis.call(score == '' and 'SREM' or 'SADD', base .. 'declared', name)
if score == '' then
  delete_schedule('cron', name)
  delete_schedule('plans', name)
  return 1
end
local record = base .. kind .. ':' .. name
-- If the schedule changes its registry, its record moves with it.
if was ~= kind and ARGV[2] ~= '' then
  redis.call('RENAME', base .. was .. ':' .. name, record)
  redis.call('ZREM', base .. was, name)
end
write_fields(record, 5)
if redis.call('ZADD', base .. kind, 'CH', score, name) == 1 and score ~= 'inf' then wake_if_first(base .. kind, name) end
return 1
