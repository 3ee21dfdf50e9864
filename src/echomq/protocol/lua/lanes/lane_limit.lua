#!lua flags=allow-oom
-- lane limit: set how many of a lane's jobs may be active at once (protocol §6).
-- KEYS[1] -> glimit   KEYS[2] -> gactive   KEYS[3] -> ring   KEYS[4] -> paused   KEYS[5] -> wake
-- ARGV[1] -> base (unused)   ARGV[2] -> group
-- ARGV[3] -> n >= 1, exempt, or 0 to revert to the limit set in code, if any
-- ARGV[4] -> the lane's name; optional
-- returns 1; ERR if n is not an integer
-- @include parse_number
-- @include lane_names
-- @include lane_rules
-- @include check_types
-- @include wake
local limit = ARGV[3] == 'exempt' or parse_number(ARGV[3])
if not limit then return redis.error_reply('ERR limit must be a non-negative integer') end
local before = check_lane_types(ARGV[2])
redis.call('HGET', base .. 'gactive', ARGV[2])
redis.call('HDEL', rules, ARGV[2] .. ':by_code')
if limit == 0 then
  if redis.call('HDEL', base .. 'glimit', ARGV[2]) == 1 then
    list_lane(ARGV[2])
    forget_lane_if_unused(ARGV[2])
  end
else
  redis.call('HSET', base .. 'glimit', ARGV[2], ARGV[3])
  name_lane(ARGV[2], ARGV[4])
end
wake(update_ring(ARGV[2], before))
return 1
