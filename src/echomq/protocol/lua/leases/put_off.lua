#!lua flags=allow-oom
-- put off: like delay.lua, for a job that has not started, is in an ordered lane or has stalled (protocol §5, §6).
-- KEYS[1] -> row   KEYS[2] -> active   KEYS[3] -> schedule
-- ARGV[1] -> id    ARGV[2] -> token    ARGV[3] -> in | at   ARGV[4] -> ms
-- ARGV[5] -> 1 if the job's lane must wait for it, else 0   ARGV[6] -> the allowed hours that the job waits for, or ''
-- ARGV[7] -> optional: the job's claim time   ARGV[8] -> optional: 1 to refund the rate limit for an unstarted job
-- ARGV[9] -> optional: 1 if the run has ended in a snooze, which clears the job's stalls unless five of its runs have
--            stalled or failed within the last day
-- returns as delay.lua
-- @include now
-- @include parse_due
-- @include put_off_job
local due, refused = parse_due('delay', ARGV[3], ARGV[4])
if not due then return refused end
local reply = put_off_job(ARGV[1], ARGV[2], due, ARGV[5] == '1', ARGV[7], ARGV[8] == '1')
if reply then return reply end
if ARGV[6] ~= '' then redis.call('HSET', KEYS[1], 'hours', ARGV[2] .. ' ' .. ARGV[6]) end
if ARGV[9] == '1' then
  -- A job that kills its worker may snooze after every crash, for example because the crashed run still holds a lock.
  -- Such a job must keep its stalls, or it would never be isolated and never die.
  local recent, day_ms = 0, 86400000
  for ended in string.gmatch(redis.call('HGET', KEYS[1], 'tries') or '', '\t(%d+)\t') do
    if now - tonumber(ended) < day_ms then recent = recent + 1 end
  end
  if recent < 5 then redis.call('HDEL', KEYS[1], 'stalled', 'stalled_alone') end
end
return 1
