#!lua flags=allow-oom
-- announce upkeep: tell like workers that a beat has left nothing to do, unless another just has (protocol §12.2).
-- The key spares the server a message from every worker to every other when all beat at once, as after an outage.
-- KEYS[1] -> upkeep:<kind>, which also names the channel
-- ARGV[1] -> the worker's name   ARGV[2] -> for how many ms no other announcement is published
-- returns nothing
-- @include key_prefix
-- @include best_effort
if best_effort('SET', KEYS[1], ARGV[1], 'NX', 'PX', ARGV[2]) then best_effort('PUBLISH', KEYS[1], ARGV[1]) end
