#!lua flags=allow-oom
-- end delay: end a job's delay early, and make the job pending now (protocol §12.5). The caller is the worker that
-- delayed the job. Nothing happens if the job has been claimed again since.
-- For jobs that are due, see promote.lua. For a job that waits for a signal or for children, see end_wait.lua.
-- KEYS[1] -> schedule
-- ARGV[1] -> id   ARGV[2] -> the token under which it was delayed
-- returns 1, also if there is nothing left to do; 0 if it is still active under that token
-- @include end_job_delay
-- @include wake
local id = ARGV[1]
local row = read_row(id, 'attempts', 'state', 'group', 'behind')
local attempts, state, group, behind = unpack(row or {})
if not row or attempts ~= ARGV[2] then return 1 end
if state == 'active' then return 0 end
wake(end_job_delay(id, state, group, behind))
return 1
