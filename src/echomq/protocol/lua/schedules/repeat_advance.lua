#!lua flags=allow-oom
-- repeat advance: set a schedule's next run, as the protocol's original implementation does (protocol §9). This
-- client's pump uses repeat_fire.lua instead.
-- KEYS[1] -> repeat   KEYS[2] -> record
-- ARGV[1] -> name     ARGV[2] -> next run ms
-- returns 1; 0 if the record is gone, in which case the name is removed from `repeat`; ERR next
-- @include key_prefix
-- @include parse_number
if not parse_number(ARGV[2]) then return redis.error_reply('ERR advance next must be a non-negative integer') end
if redis.call('EXISTS', KEYS[1] .. ':' .. ARGV[1]) == 0 then
  -- @include count_missing
  count_missing(redis.call('ZREM', KEYS[1], ARGV[1]))
  return 0
end
redis.call('ZADD', KEYS[1], ARGV[2], ARGV[1])
return 1
