#!lua flags=allow-oom
-- lane pause for: stop claims from a lane for a span. Of two such pauses, the later end counts (protocol §6).
-- KEYS[1] -> resting
-- ARGV[1] -> group   ARGV[2] -> span ms   ARGV[3] -> the lane's name; optional
-- returns 1
-- @include now
-- @include lane_names
-- @include lane_rules
-- @include check_types
-- @include wake
local group = ARGV[1]
local before = check_lane_types(group)
redis.call('HGET', base .. 'gactive', group)
check_rule_types()
-- The first pause replaces the rest of a spent rate, which the next claim finds again.
local is_first = redis.call('HSET', rules, group .. ':pause', '1') == 1
redis.call('ZADD', base .. 'resting', is_first and 'CH' or 'GT', string.format('%.0f', now + ARGV[2]), group)
list_lane(group)
name_lane(group, ARGV[3])
update_ring(group, before)
wake_if_first(base .. 'resting', group)
return 1
