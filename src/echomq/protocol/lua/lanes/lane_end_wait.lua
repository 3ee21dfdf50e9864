#!lua flags=allow-oom
-- lane end wait: make a job due now if its ordered lane waits for it (protocol §6).
-- For a scheduled job, see reschedule.lua.
-- KEYS[1] -> row
-- ARGV[1] -> id
-- returns 1; 0 if no lane waits for it
-- @include lane_wait
return move_lane_wait(best_effort('HGET', KEYS[1], 'group'), ARGV[1], now) and 1 or 0
