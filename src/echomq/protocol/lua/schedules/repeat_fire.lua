#!lua
-- repeat fire: enqueue one occurrence and advance the schedule to its next slot, or do neither (protocol §9).
-- For a schedule with a cron line or options, see cron_fire.lua.
-- KEYS[1] -> repeat   KEYS[2] -> record   KEYS[3] -> row   KEYS[4] -> pending
-- ARGV[1] -> name     ARGV[2] -> the score that was read   ARGV[3] -> fresh job id
-- ARGV[4] -> payload   ARGV[5] -> SHA-1 of the template that it was built from; both optional, and by default the
--   template is the payload
-- returns {fired, next ms}; {lost, score or -1} if another pump fired it first, it is gone, or its template changed;
--   {early, score} if it is not due on the server's clock; {duplicate, score} if the id is taken;
--   {unreadable, -1} for a record without a period or a template, whose name is removed from `repeat` so that it cannot
--   stay due forever; EMQKIND
-- invariant: each slot has one occurrence; slots are at score + k x period, and the next slot follows the one fired.
-- @include now
-- @include check_period
-- @include check_job_id
-- @include id_is_taken
-- @include new_job
-- @include wake
-- @include clock_leaps
-- @include earlier_ids
local refused = check_job_id(ARGV[3])
if refused then return refused end
local record = KEYS[1] .. ':' .. ARGV[1]
local score = redis.call('ZSCORE', KEYS[1], ARGV[1])
if not score or redis.call('EXISTS', record) == 0 then
  -- @include count_missing
  count_missing(redis.call('ZREM', KEYS[1], ARGV[1]))
  return { 'lost', -1 }
end
score = tonumber(score)
if score ~= tonumber(ARGV[2]) then return { 'lost', score } end
if score > now then return { 'early', score } end
local period, template = read_repeat_record(record)
if not period then
  redis.call('ZREM', KEYS[1], ARGV[1])
  return { 'unreadable', -1 }
end
if ARGV[4] and redis.sha1hex(template) ~= ARGV[5] then return { 'lost', score } end
if id_is_taken(ARGV[3]) then return { 'duplicate', score } end
local grid = math.max(score, 0)
local slot = now - (now - grid) % period
-- A later slot may have become due since the client built the payload. It stays due, or no interval would cover it.
local built_for = tonumber(string.match(string.sub(ARGV[4] or '', -64), '"slot_ms":(%d+)[^{}]*}$') or slot)
if built_for >= grid and (built_for - grid) % period == 0 then slot = math.min(slot, built_for) end
local next_run = math.min(slot + period, MAX_INTEGER)
local spans, last, earlier = unpack(redis.call('HMGET', record, 'ran_ahead', 'last_id', 'earlier_ids'))
if ran_ahead(spans, slot) then
  redis.call('ZADD', KEYS[1], next_run, ARGV[1])
  return { 'lost', next_run }
end
new_job(ARGV[3], ARGV[4] or template)
note_gap(record, grid, slot)
redis.call('ZADD', KEYS[1], next_run, ARGV[1])
redis.call(
  'HSET', record, 'last_id', ARGV[3], 'last_run_ms', string.format('%.0f', now), 'last_late_ms',
  string.format('%.0f', now - grid), 'earlier_ids', earlier_ids(last, earlier)
)
wake(1)
return { 'fired', next_run }
