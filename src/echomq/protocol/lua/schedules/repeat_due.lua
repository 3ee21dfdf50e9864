#!lua flags=allow-oom
-- repeat due: list the due schedules with their records, oldest first (protocol §9). Names without a record are
-- removed.
-- KEYS[1] -> repeat
-- ARGV[1] -> now ms, on the client's clock   ARGV[2] -> limit
-- returns name, score, every ms, template, first interval or '' per schedule; every ms is 0 for an unreadable record,
--   which repeat_fire.lua then removes from `repeat`
-- @include due_schedules
return due_repeats(KEYS[1], ARGV[1], ARGV[2])
