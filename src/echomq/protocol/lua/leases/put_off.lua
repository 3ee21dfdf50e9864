#!lua flags=allow-oom
-- put off: like delay.lua, for a job that has not started or is in an ordered lane (protocol §5, §6).
-- KEYS[1] -> row   KEYS[2] -> active   KEYS[3] -> schedule
-- ARGV[1] -> id    ARGV[2] -> token    ARGV[3] -> in | at   ARGV[4] -> ms
-- ARGV[5] -> 1 if the job's lane must wait for it, else 0   ARGV[6] -> the allowed hours that the job waits for, or ''
-- ARGV[7] -> optional: the job's claim time   ARGV[8] -> optional: 1 to refund the rate limit for an unstarted job
-- returns as delay.lua
-- @include parse_due
-- @include delay_job
-- @include refund_rate
local id, token = ARGV[1], ARGV[2]
local due, refused = parse_due('delay', ARGV[3], ARGV[4])
if not due then return refused end
local group = best_effort('HGET', KEYS[1], 'group')
if ARGV[5] == '1' and group then
  -- Included inside this block so that only jobs in ordered lanes pay the cost of defining these functions.
  -- @include keep_place
  check_rule_types()
  local reply, _, opened = hand_back('delay', id, token, 'pending')
  if reply then return reply end
  wake_freed(1, keep_place(id, group, due, '', opened, ARGV[7]))
else
  local reply = delay_job(id, token, due)
  if reply then return reply end
end
if ARGV[6] ~= '' then redis.call('HSET', KEYS[1], 'hours', token .. ' ' .. ARGV[6]) end
if ARGV[8] == '1' then refund_unstarted(id, ARGV[7], group) end
return 1
