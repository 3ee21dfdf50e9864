#!lua
-- schedule: add one job to run later, unless its id is taken (protocol §5). Native version: EMQ.SCHEDULE.
-- For a time and other options, see admit.lua. Schedules that repeat are in cron_put.lua and repeat_upsert.lua.
-- KEYS[1] -> row   KEYS[2] -> schedule
-- ARGV[1] -> id    ARGV[2] -> payload   ARGV[3] -> in | at   ARGV[4] -> ms
-- returns 1; 0 when the id has a row or a stored result; ERR arity, ERR mode, ERR due, EMQKIND
-- @include check_shape
local wrong = check_shape('EMQ.SCHEDULE', 2, 4)
if wrong then return wrong end
-- @include parse_due
-- @include check_job_id
-- @include id_is_taken
-- @include new_job
-- @include wake
local due, refused = parse_due('EMQ.SCHEDULE', ARGV[3], ARGV[4])
if not due then return refused end
refused = check_job_id(ARGV[1])
if refused then return refused end
if id_is_taken(ARGV[1]) then return 0 end
new_job(ARGV[1], ARGV[2], nil, due)
wake_if_first(base .. 'schedule', ARGV[1])
return 1
