#!lua flags=no-writes
-- audit stray lanes: read the lanes of stray jobs, whose rules a repair must keep (protocol §12.1).
-- KEYS[1] -> any key of the queue
-- ARGV -> the jobs' ids
-- returns the group of each job that has one
-- @include read_row
local groups = {}
for _, id in ipairs(ARGV) do
  local row = read_row(id, 'group')
  if row and row[1] then groups[#groups + 1] = row[1] end
end
return groups
