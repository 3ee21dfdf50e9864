#!lua flags=allow-oom
-- announce upkeep: notify workers of the same kind that an upkeep pass left nothing to do, unless another worker has
-- just done so (protocol §12.2). The key prevents every worker from messaging every other when all of them run upkeep
-- at once, as after an outage.
-- KEYS[1] -> upkeep:<kind>, which also names the channel
-- ARGV[1] -> the worker's name   ARGV[2] -> for how many ms no other announcement is published
-- returns nothing
-- @include key_prefix
-- @include best_effort
if best_effort('SET', KEYS[1], ARGV[1], 'NX', 'PX', ARGV[2]) then best_effort('PUBLISH', KEYS[1], ARGV[1]) end
