#!lua flags=allow-oom
-- flow backup drop: delete the backup of a cross-queue flow (protocol §8). Safe to repeat.
-- KEYS[1] -> flow:backup
-- ARGV[1] -> digest
-- returns 1; 0 if there was no backup
redis.call('ZREM', KEYS[1], ARGV[1])
return redis.call('UNLINK', KEYS[1] .. ':' .. ARGV[1])
