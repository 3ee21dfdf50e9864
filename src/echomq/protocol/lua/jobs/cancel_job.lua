#!lua flags=allow-oom
-- cancel job: make a job dead as cancelled, unless it is active (protocol §3). An active job gets a cancel
-- request instead: its worker learns of it from an event, any later worker from the row.
-- To delete a job instead, see remove.lua.
-- KEYS[1] -> row
-- ARGV[1] -> id   ARGV[2] -> reason
-- returns buried: it is dead now; dead: it already was, and is unchanged; requested; -1 no row
-- @include cancel_or_request
return cancel_or_request(ARGV[1], ARGV[2])
