#!lua flags=allow-oom
-- flow backup drop: delete the copy of a flow across queues (protocol §8). Safe to repeat.
-- KEYS[1] -> flow:backup
-- ARGV[1] -> digest
-- returns 1; 0 there was none
redis.call('ZREM', KEYS[1], ARGV[1])
return redis.call('UNLINK', KEYS[1] .. ':' .. ARGV[1])
