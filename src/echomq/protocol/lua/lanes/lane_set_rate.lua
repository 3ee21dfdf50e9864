#!lua flags=allow-oom
-- lane set rate: set an operator's rate limit for a lane, or revert to the rate set in code (protocol §6).
-- For what a rate means, see lane_rate.lua; for how a claim applies it, spend_lane_rate.lua.
-- KEYS[1] -> lanes:rules
-- ARGV[1] -> group   ARGV[2] -> '<n> <period ms>', '0 0' for no rate, or '' to revert   ARGV[3] -> the lane's name
-- returns 1
-- @include lane_names
-- @include lane_rules
-- @include check_types
-- @include wake
local group, rate = ARGV[1], ARGV[2] ~= '' and ARGV[2]
local before = check_lane_types(group)
redis.call('HGET', base .. 'gactive', group)
check_rule_types()
write_rule(group, group .. ':rate', rate)
wake(update_ring(group, before))
if rate then name_lane(group, ARGV[3]) else forget_lane_if_unused(group) end
return 1
