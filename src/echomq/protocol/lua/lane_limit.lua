#!lua flags=allow-oom
-- lane limit: set how many of a lane's jobs may be active at once (protocol §6).
-- KEYS[1] -> glimit   KEYS[2] -> gactive   KEYS[3] -> ring   KEYS[4] -> paused   KEYS[5] -> wake
-- ARGV[1] -> base     ARGV[2] -> group     ARGV[3] -> n >= 1, or 0 to lift it   ARGV[4] -> the lane's name; optional
-- returns 1; ERR for an n that is no integer
-- @include parse_number
-- @include lane_names
-- @include check_types
-- @include wake
local limit = parse_number(ARGV[3])
if not limit then return redis.error_reply('ERR limit must be a non-negative integer') end
local before = check_lane_types(ARGV[2])
redis.call('HGET', base .. 'gactive', ARGV[2])
if limit == 0 then
  if redis.call('HDEL', base .. 'glimit', ARGV[2]) == 1 then forget_lane_if_unused(ARGV[2]) end
else
  redis.call('HSET', base .. 'glimit', ARGV[2], ARGV[3])
  name_lane(ARGV[2], ARGV[4])
end
wake(update_ring(ARGV[2], before))
return 1
