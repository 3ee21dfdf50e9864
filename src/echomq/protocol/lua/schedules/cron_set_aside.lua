#!lua flags=allow-oom
-- cron set aside: stop firing a schedule whose record is unreadable, since it would otherwise stay due forever
-- (protocol §9). The record is kept.
-- KEYS[1] -> cron   KEYS[2] -> its record
-- ARGV[1] -> name   ARGV[2] -> the stamp that was read
-- returns 1; 0 when it has changed since
-- @include schedule_record
local kind = registry_of(ARGV[1])
if stamp_of(kind, ARGV[1]) ~= ARGV[2] then return 0 end
redis.call('ZADD', base .. kind, 'XX', '+inf', ARGV[1])
return 1
