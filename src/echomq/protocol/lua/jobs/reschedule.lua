#!lua flags=allow-oom
-- reschedule: change the due time of a scheduled job (protocol §5). Native version: EMQ.RESCHEDULE.
-- For an active job, see delay.lua. To postpone the job's expiry too, see reschedule_job.lua.
-- KEYS[1] -> row   KEYS[2] -> schedule
-- ARGV[1] -> id    ARGV[2] -> in | at   ARGV[3] -> ms
-- returns 1; -1 no row; EMQSTATE reschedule not scheduled; ERR arity, ERR mode, ERR due, EMQKIND
-- @include check_shape
local wrong = check_shape('EMQ.RESCHEDULE', 2, 3)
if wrong then return wrong end
-- @include parse_due
-- @include check_job_id
-- @include read_row
-- @include best_effort
-- @include wake
local due, refused = parse_due('EMQ.RESCHEDULE', ARGV[2], ARGV[3])
if not due then return refused end
refused = check_job_id(ARGV[1])
if refused then return refused end
local schedule = base .. 'schedule'
if redis.call('EXISTS', row_of(ARGV[1])) == 0 then
  -- @include count_missing
  count_missing(redis.call('ZREM', schedule, ARGV[1]))
  return -1
end
if not redis.call('ZSCORE', schedule, ARGV[1]) then
  return redis.error_reply('EMQSTATE reschedule not scheduled')
end
redis.call('ZADD', schedule, 'XX', due, ARGV[1])
best_effort('HSET', row_of(ARGV[1]), 'due_ms', string.format('%.0f', math.max(due, now)))
wake_if_first(base .. 'schedule', ARGV[1])
return 1
