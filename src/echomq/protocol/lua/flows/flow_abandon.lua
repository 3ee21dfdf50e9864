#!lua flags=allow-oom
-- flow abandon: delete what was uploaded of a flow, unless the flow is accepted (protocol §8). Safe to repeat.
-- KEYS[1] -> flow:parts:<digest> or flow:backup:<digest>, which have a TTL until then
-- ARGV[1] -> digest
-- returns 1 nothing is left; 0 the flow is accepted
-- @include key_prefix
-- @include best_effort
if redis.call('PTTL', KEYS[1]) == -1 then return 0 end
best_effort('ZREM', base .. 'flow:backup', ARGV[1])
redis.call('UNLINK', KEYS[1])
return 1
