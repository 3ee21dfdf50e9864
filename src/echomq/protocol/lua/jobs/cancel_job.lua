#!lua flags=allow-oom
-- cancel job: make a job dead as cancelled, unless it is active (protocol §3). An active job gets a cancel request
-- instead, which is published as an event for its worker, and stored in the row for any later worker.
-- To delete a job instead, see remove.lua.
-- KEYS[1] -> row
-- ARGV[1] -> id   ARGV[2] -> reason
-- returns buried: the job is now dead; dead: it was already dead, and is unchanged; requested; -1 no row
-- @include cancel_or_request
return cancel_or_request(ARGV[1], ARGV[2])
