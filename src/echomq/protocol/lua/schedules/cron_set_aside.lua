#!lua flags=allow-oom
-- cron set aside: stop a schedule with an unreadable record from being due forever; the record stays (protocol §9).
-- KEYS[1] -> cron   KEYS[2] -> its record
-- ARGV[1] -> name   ARGV[2] -> the stamp that was read
-- returns 1; 0 when it has changed since
-- @include schedule_record
local kind = registry_of(ARGV[1])
if stamp_of(kind, ARGV[1]) ~= ARGV[2] then return 0 end
redis.call('ZADD', base .. kind, 'XX', '+inf', ARGV[1])
return 1
