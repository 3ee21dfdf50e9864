#!lua flags=allow-oom
-- cron due: list the due schedules of all registries with their records, oldest first (protocol §9). Names
-- without a record are removed, as are those in `plans` that another client has replaced.
-- KEYS[1] -> repeat   KEYS[2] -> cron
-- ARGV[1] -> now ms   ARGV[2] -> limit per registry   ARGV[3] -> 1 to return nothing if the queue is paused
-- returns the reply of repeat_due.lua, and {{name, registry, schedule_record} ...}
-- @include collect_garbage
-- @include due_schedules
-- @include schedule_record
-- @include delete_schedule
-- @include best_effort
if ARGV[3] == '1' and best_effort('HGET', base .. 'meta', 'paused') then return { {}, {} } end
local entries = {}
for _, kind in ipairs({ 'cron', 'plans' }) do
  each_due_schedule(base .. kind, ARGV[1], ARGV[2], function(name)
    if kind == 'plans' and registry_of(name) ~= kind then return delete_schedule(kind, name) end
    entries[#entries + 1] = { name, kind, schedule_record(kind, name) }
  end)
end
collect_garbage(2 * #entries)
return { due_repeats(KEYS[1], ARGV[1], ARGV[2]), entries }
