#!lua flags=allow-oom
-- flow abandon: delete a flow's uploaded parts, unless the flow has been accepted (protocol §8). Safe to repeat.
-- KEYS[1] -> flow:parts:<digest> or flow:backup:<digest>; each has a TTL until the flow is accepted
-- ARGV[1] -> digest
-- returns 1 if the parts are gone; 0 if the flow has been accepted
-- @include key_prefix
-- @include best_effort
if redis.call('PTTL', KEYS[1]) == -1 then return 0 end
best_effort('ZREM', base .. 'flow:backup', ARGV[1])
redis.call('UNLINK', KEYS[1])
return 1
