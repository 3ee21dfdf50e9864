#!lua flags=allow-oom
-- repeat cancel: delete a schedule; occurrences already enqueued stay (protocol §9).
-- KEYS[1] -> repeat   KEYS[2] -> record
-- ARGV[1] -> name
-- returns 1; 0 when there was none
-- @include delete_schedule
redis.call('ZCARD', KEYS[1])
return delete_schedule('repeat', ARGV[1]) and 1 or 0
