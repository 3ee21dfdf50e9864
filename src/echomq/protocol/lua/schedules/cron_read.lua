#!lua flags=no-writes
-- cron read: read a schedule from all registries (protocol §9).
-- KEYS[1] -> cron   KEYS[2] -> its record
-- ARGV[1] -> name
-- returns now ms; {score or '', stamp, field, value ...} from repeat, and the same from cron or plans, each {} if there
--   is no record; then the registry of the second record, cron or plans
-- @include now
-- @include schedule_record
local kind = registry_of(ARGV[1])
return { now, schedule_record('repeat', ARGV[1]), schedule_record(kind, ARGV[1]), kind }
