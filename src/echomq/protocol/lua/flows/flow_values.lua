#!lua flags=no-writes
-- flow values: read the results of a parent's children (protocol §8).
-- KEYS[1] -> parent's row
-- returns child, result ...
-- @include values_key
return redis.call('HGETALL', values_key(KEYS[1]))
