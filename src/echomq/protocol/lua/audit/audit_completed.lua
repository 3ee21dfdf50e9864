#!lua flags=no-writes
-- audit completed: atomically count the entries of the two sets that list completed jobs (protocol §12.1).
-- KEYS[1] -> any key of the queue
-- returns both counts
-- @include key_prefix
return { redis.call('ZCARD', base .. 'completed'), redis.call('ZCARD', base .. 'completed:ends') }
