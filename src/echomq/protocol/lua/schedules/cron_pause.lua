#!lua flags=allow-oom
-- cron pause: pause a schedule until cron_put.lua next writes it, keeping its next slot (protocol §9). A schedule in
-- `repeat` moves to `cron`, because `repeat` records have no `paused` field.
-- KEYS[1] -> cron   KEYS[2] -> its record
-- ARGV[1] -> name
-- returns 1 paused; 2 already paused; 0 the schedule does not exist, or its record is unreadable
-- invariant: the name is in one registry.
-- @include schedule_record
-- @include check_period
-- @include last_run
local registry = base .. registry_of(ARGV[1])
redis.call('ZCARD', registry)
local record = registry .. ':' .. ARGV[1]
if redis.call('EXISTS', record) == 1 then
  if not is_record(record) then return 0 end
  local added = redis.call('HSET', record, 'paused', '1')
  redis.call('ZADD', registry, '+inf', ARGV[1])
  return added == 1 and 1 or 2
end
local plain = base .. 'repeat:' .. ARGV[1]
local period, template = read_repeat_record(plain)
if not period then return 0 end
local score = tonumber(redis.call('ZSCORE', base .. 'repeat', ARGV[1]) or nil)
redis.call('HSET', record, 'every_ms', string.format('%.0f', period), 'template', template)
redis.call('HSET', record, 'paused', '1', unpack(last_run_fields(plain)))
if score and score >= 0 and score <= MAX_INTEGER then
  redis.call('HSET', record, 'slot_ms', string.format('%.0f', math.floor(score)))
end
redis.call('ZADD', registry, '+inf', ARGV[1])
redis.call('DEL', plain)
redis.call('ZREM', base .. 'repeat', ARGV[1])
return 1
