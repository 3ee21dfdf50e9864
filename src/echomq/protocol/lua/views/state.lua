#!lua flags=no-writes
-- state: find a job's state from the set that it is in (protocol §7).
-- KEYS[1] -> row   KEYS[2] -> result (optional)
-- ARGV[1] -> id
-- returns pending, scheduled, active, dead, awaiting_children, unknown or absent; completed if KEYS[2] exists
-- @include job_place
local row = read_row(ARGV[1], 'state', 'group')
if not row then return #KEYS == 2 and redis.call('EXISTS', row_of(ARGV[1]) .. ':result') == 1 and 'completed' or 'absent' end
local place = place_of(ARGV[1], row[2])
if place then return place end
if redis.call('ZSCORE', base .. 'schedule', ARGV[1]) then return 'scheduled' end
if redis.call('ZSCORE', base .. 'dead', ARGV[1]) then return 'dead' end
if row[1] == 'awaiting_children' then return 'awaiting_children' end
return 'unknown'
