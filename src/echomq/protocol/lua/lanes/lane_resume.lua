#!lua flags=allow-oom
-- lane resume: allow claims from a paused lane again, whether the pause is timed or indefinite (protocol §6).
-- KEYS[1] -> paused   KEYS[2] -> ring   KEYS[3] -> glimit   KEYS[4] -> gactive   KEYS[5] -> wake
-- ARGV[1] -> base (unused)   ARGV[2] -> group
-- returns 1
-- @include end_rests
-- @include check_types
-- @include wake
check_lane_types(ARGV[2])
if redis.call('HEXISTS', rules, ARGV[2] .. ':pause') == 1 then wake(end_rests({ ARGV[2] })) end
if redis.call('SREM', base .. 'paused', ARGV[2]) == 1 then
  wake(update_ring(ARGV[2], 0))
  forget_lane_if_unused(ARGV[2])
end
return 1
