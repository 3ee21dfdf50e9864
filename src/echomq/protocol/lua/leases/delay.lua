#!lua flags=allow-oom
-- delay: schedule an active job for later without counting an attempt, a failure or a stall (protocol §5). A job that
-- was cancelled in the meantime becomes dead.
-- Native version: EMQ.DELAY, which leaves cancelled jobs and those with a lane to this script.
-- For a job that is already scheduled, see reschedule.lua; for a job that suspends and resumes later, suspend.lua.
-- KEYS[1] -> row   KEYS[2] -> active   KEYS[3] -> schedule
-- ARGV[1] -> id    ARGV[2] -> token    ARGV[3] -> in | at   ARGV[4] -> ms
-- returns 1; dead: it was cancelled; EMQSTALE job gone; EMQSTALE delay token mismatch; EMQSTATE delay not active; ERR
--   arity, ERR mode, ERR due, EMQKIND
-- @include check_shape
local wrong = check_shape('EMQ.DELAY', 3, 4)
if wrong then return wrong end
-- @include parse_due
-- @include check_job_id
-- @include delay_job
local due, refused = parse_due('EMQ.DELAY', ARGV[3], ARGV[4])
if not due then return refused end
local id = ARGV[1]
refused = check_job_id(id)
if refused then return refused end
return delay_job(id, ARGV[2], due) or 1
