#!lua flags=allow-oom
-- lane pause: stop claims from a lane; its jobs stay in it (protocol §6).
-- KEYS[1] -> paused   KEYS[2] -> ring
-- ARGV[1] -> group   ARGV[2] -> the lane's name; optional
-- returns 1
-- @include lane_names
-- @include check_types
local before = check_lane_types(ARGV[1])
redis.call('SADD', base .. 'paused', ARGV[1])
name_lane(ARGV[1], ARGV[2])
update_ring(ARGV[1], before)
return 1
