#!lua flags=allow-oom
-- end delay: end a job's delay early, and make the job pending now (protocol §12.5). The caller is the worker that
-- delayed the job. Nothing happens if the job has been claimed again since.
-- For jobs that are due, see promote.lua. For a job that waits for a signal or for children, see end_wait.lua.
-- KEYS[1] -> schedule
-- ARGV[1] -> id   ARGV[2] -> the token under which it was delayed
-- returns 1, also if there is nothing left to do; 0 if it is still active under that token
-- @include now
-- @include make_pending
-- @include check_types
-- @include wake
-- @include lane_wait
local id = ARGV[1]
local row = read_row(id, 'attempts', 'state', 'group', 'behind')
if not row or row[1] ~= ARGV[2] then return 1 end
if row[2] == 'active' then return 0 end
if move_lane_wait(row[3], id, now) or row[2] ~= 'scheduled' or row[4] then return 1 end
check_types('pending')
check_lane_types(row[3])
if redis.call('ZREM', KEYS[1], id) == 1 then
  redis.call('HSET', row_of(id), 'due_ms', string.format('%.0f', now))
  wake(make_pending(id, row[3]))
end
return 1
