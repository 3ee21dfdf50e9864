#!lua flags=no-writes
-- view position: find a pending job's position in its lane (protocol §7).
-- KEYS[1] -> row
-- ARGV[1] -> id
-- returns the number of jobs before it, or nil
-- @include read_row
-- @include position
local row = read_row(ARGV[1], 'state', 'group')
return row and position_of(ARGV[1], row[2]) or false
