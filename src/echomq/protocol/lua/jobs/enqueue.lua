#!lua
-- enqueue: add one job that has no lane, time, priority or key (protocol §5). Native version: EMQ.ENQUEUE.
-- For a job with only a time, see schedule.lua; for any other option, admit.lua.
-- KEYS[1] -> row   KEYS[2] -> pending
-- ARGV[1] -> id    ARGV[2] -> payload
-- returns 1; 0 when the id has a row or a stored result (nothing written); ERR arity, EMQKIND
-- @include check_shape
local wrong = check_shape('EMQ.ENQUEUE', 2, 2)
if wrong then return wrong end
-- @include check_job_id
-- @include id_is_taken
local refused = check_job_id(ARGV[1])
if refused then return refused end
if id_is_taken(ARGV[1]) then return 0 end
-- @include add_plain_job
return 1
