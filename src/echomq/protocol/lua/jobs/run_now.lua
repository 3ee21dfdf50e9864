#!lua flags=allow-oom
-- run now: make a job due now, unless it is in a wait that began after the caller saw the job (protocol §5, §15).
-- To end any wait, see reschedule.lua and lane_end_wait.lua.
-- KEYS[1] -> row
-- ARGV[1] -> id   ARGV[2] -> how many of the job's claims had ended when the caller saw it
-- returns 1; 0 if the job has no row, is in a newer wait, or is neither scheduled nor awaited by its ordered lane
-- @include now
-- @include read_row
-- @include best_effort
-- @include lane_wait
-- @include wake
local id, ended_claims, schedule = ARGV[1], ARGV[2], base .. 'schedule'
local row = read_row(id, 'attempts', 'waits', 'group')
if not row then return 0 end
local attempts, waits, group = unpack(row)
-- A wait begins at the end of a claim, and `attempts` counts the claims. So a different count means a newer wait.
if waits and attempts ~= ended_claims then return 0 end
if not redis.call('ZSCORE', schedule, id) then return move_lane_wait(group, id, now) and 1 or 0 end
redis.call('ZADD', schedule, 'XX', now, id)
best_effort('HSET', row_of(id), 'due_ms', string.format('%.0f', now))
wake_if_first(schedule, id)
return 1
