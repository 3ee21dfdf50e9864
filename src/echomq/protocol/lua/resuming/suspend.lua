#!lua flags=allow-oom
-- suspend: end a run that waits for a sleep, a signal or a gather. Schedules the job, and records the awaited entry in
-- `waits` (protocol §15). If the signal or the children's outcome arrived while the run was ending, the job is due at
-- once. If the server has lost the run's last write, no wait begins, and the job is due at once. See also delay.lua.
-- KEYS[1] -> row   KEYS[2] -> active   KEYS[3] -> schedule
-- ARGV[1] -> id    ARGV[2] -> token    ARGV[3] -> in | at   ARGV[4] -> ms   ARGV[5] -> entry
-- ARGV[6..8] -> the run's last write: see last_write.lua
-- returns as delay.lua
-- @include parse_due
-- @include delay_job
-- @include last_write
-- @include note_reached
-- @include note_run_times
local id, entry = ARGV[1], ARGV[5]
local due, refused = parse_due('suspend', ARGV[3], ARGV[4])
if not due then return refused end
local row = read_row(id, 'memo', 'runs')
if row and check_last_write(id, row[1], row[2], 6) then return delay_job(id, ARGV[2], now) or 1 end
local has_come
if string.sub(entry, 1, 7) == 'gather:' then
  has_come = best_effort('HGET', KEYS[1], 'child_news') == '1'
else
  has_come = best_effort('HEXISTS', KEYS[1], 'm:' .. entry) == 1
end
local reply = delay_job(id, ARGV[2], has_come and now or math.max(due, now))
if reply then return reply end
note_reached(id, entry)
note_run_times(id, 'W', now)
redis.call('HSET', KEYS[1], 'waits', entry)
redis.call('HDEL', KEYS[1], 'stalled', 'stalled_alone')
-- A job that reaches a wait has recovered from its failures so far. It is not retrying until it fails again.
local failures = redis.call('HGET', KEYS[1], 'failures')
if failures then redis.call('HSET', KEYS[1], 'recovered', failures) end
best_effort('ZREM', base .. 'metrics:failing', id)
return 1
