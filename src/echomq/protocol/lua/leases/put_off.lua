#!lua flags=allow-oom
-- put off: like delay.lua, for a job that has not started, is in an ordered lane or has stalled (protocol §5, §6).
-- KEYS[1] -> row   KEYS[2] -> active   KEYS[3] -> schedule
-- ARGV[1] -> id    ARGV[2] -> token    ARGV[3] -> in | at   ARGV[4] -> ms
-- ARGV[5] -> 1 if the job's lane must wait for it, else 0   ARGV[6] -> the allowed hours that the job waits for, or ''
-- ARGV[7] -> optional: the job's claim time   ARGV[8] -> optional: 1 to refund the rate limit for an unstarted job
-- ARGV[9] -> optional: 1 to clear the stalls of a job whose run has ended in a snooze
-- returns as delay.lua
-- @include parse_due
-- @include put_off_job
local due, refused = parse_due('delay', ARGV[3], ARGV[4])
if not due then return refused end
local reply = put_off_job(ARGV[1], ARGV[2], due, ARGV[5] == '1', ARGV[7], ARGV[8] == '1')
if reply then return reply end
if ARGV[6] ~= '' then redis.call('HSET', KEYS[1], 'hours', ARGV[2] .. ' ' .. ARGV[6]) end
if ARGV[9] == '1' then redis.call('HDEL', KEYS[1], 'stalled', 'stalled_alone') end
return 1
