#!lua flags=allow-oom
-- put off: delay.lua for a job that is outside its hours or in an ordered lane (protocol §5, §6).
-- KEYS[1] -> row   KEYS[2] -> active   KEYS[3] -> schedule
-- ARGV[1] -> id    ARGV[2] -> token    ARGV[3] -> in | at   ARGV[4] -> ms
-- ARGV[5] -> 1 if its lane, if it has one, is to wait for it, else 0   ARGV[6] -> the hours that it waits for, or ''
-- returns as delay.lua
-- @include parse_due
-- @include delay_job
local id, token = ARGV[1], ARGV[2]
local due, refused = parse_due('delay', ARGV[3], ARGV[4])
if not due then return refused end
if ARGV[5] == '1' and best_effort('HEXISTS', KEYS[1], 'group') == 1 then
  -- Included here so that other jobs do not create these functions.
  -- @include keep_place
  check_rule_types()
  local reply, group, opened = hand_back('delay', id, token, 'pending')
  if reply then return reply end
  wake_freed(1, keep_place(id, group, due, '', opened))
else
  local reply = delay_job(id, token, due)
  if reply then return reply end
end
if ARGV[6] ~= '' then redis.call('HSET', KEYS[1], 'hours', token .. ' ' .. ARGV[6]) end
return 1
