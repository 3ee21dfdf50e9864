#!lua flags=allow-oom
-- memo check: before a step, report how long the run's lease has left, whether its worker is stopping, and whether its
-- job was cancelled (protocol §15). These three values are called the run's standing: see run_standing.lua.
-- KEYS[1] -> row
-- ARGV[1] -> id   ARGV[2] -> token   ARGV[3..5] -> the run's last write: see last_write.lua
-- returns the run's standing; EMQSTALE job gone, EMQSTALE step token mismatch, EMQSTALE step write lost
-- @include run_standing
-- @include last_write
local row, reply = run_standing(ARGV[1], ARGV[2], 'memo', 'runs')
local memo, runs = unpack(row or {})
return row and check_last_write(ARGV[1], memo, runs, 3) or reply
