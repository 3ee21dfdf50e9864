#!lua flags=allow-oom
-- cron rename: rename a schedule within its queue, keeping its next run and history (protocol §9). This is atomic, so
-- each run fires under exactly one name. A move to another queue takes several calls of declared_write.lua.
-- KEYS[1] -> cron   KEYS[2] -> the record of the new name
-- ARGV[1] -> the new name   ARGV[2] -> the old one   ARGV[3] -> the stamp that was read
-- ARGV[4] -> optional: the stamp of a declared schedule that already has the new name, and is deleted
-- returns 1; 0, without writing, if the schedule has changed or is also in repeat, or if the new name is taken
-- invariant: the name is in one registry.
-- @include schedule_record
-- @include delete_schedule
-- @include read_row
local name, old = ARGV[1], ARGV[2]
local kind = registry_of(old)
local registry = base .. kind
local record = registry .. ':' .. old
if stamp_of(kind, old) ~= ARGV[3] or not is_record(record) or stamp_of('repeat', old) ~= '' then return 0 end
if stamp_of(registry_of(name), name) ~= (ARGV[4] or '') or stamp_of('repeat', name) ~= '' then return 0 end
local score = redis.call('ZSCORE', registry, old)
local awaited = redis.call('HGET', record, 'waits_for')
if ARGV[4] then
  redis.call('SREM', base .. 'declared', old)
  delete_schedule(registry_of(name), name)
end
if kind == 'cron' then delete_schedule('plans', old) end
-- If the schedule is waiting for a job to end, that job's row stores the schedule's name, so update it there too.
if awaited and read_row(awaited, 'state') then redis.call('HSET', row_of(awaited), 'awaited_by', name) end
redis.call('RENAME', record, registry .. ':' .. name)
delete_schedule(kind, old)
if score then redis.call('ZADD', registry, score, name) end
return 1
