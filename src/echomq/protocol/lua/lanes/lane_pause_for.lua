#!lua flags=allow-oom
-- lane pause for: stop claims from a lane for a time span. If two such pauses overlap, the later end wins (protocol
-- §6).
-- KEYS[1] -> resting
-- ARGV[1] -> group   ARGV[2] -> span ms   ARGV[3] -> the lane's name; optional
-- returns 1
-- @include now
-- @include lane_names
-- @include check_types
-- @include pause_lane
local group = ARGV[1]
check_lane_types(group)
redis.call('HGET', base .. 'gactive', group)
check_rule_types()
pause_lane(group, now + ARGV[2])
name_lane(group, ARGV[3])
return 1
