#!lua flags=allow-oom
-- progress: store a job's progress in its row, and publish it as an event (protocol §7, §10).
-- KEYS[1] -> row
-- ARGV[1] -> value   ARGV[2] -> id   ARGV[3] -> base (unused)   ARGV[4] -> 1 if the value is a number (optional)
-- returns 1; -1 gone
-- @include publish_event
if redis.call('EXISTS', KEYS[1]) == 0 then return -1 end
redis.call('HSET', KEYS[1], 'progress', ARGV[1])
if ARGV[4] then
  redis.call('HSET', KEYS[1], 'progress_number', '1')
else
  redis.call('HDEL', KEYS[1], 'progress_number')
end
publish_event({ event = 'progress', job = ARGV[2], progress = ARGV[1], number = ARGV[4] })
return 1
