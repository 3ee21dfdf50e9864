#!lua flags=allow-oom
-- memo check: tell a run whether it may start another step (protocol §15).
-- KEYS[1] -> row
-- ARGV[1] -> id   ARGV[2] -> token
-- returns the run's standing; EMQSTALE job gone, EMQSTALE step token mismatch
-- @include run_standing
local _, reply = run_standing(ARGV[1], ARGV[2])
return reply
