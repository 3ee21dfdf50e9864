#!lua flags=no-writes
-- audit members: scan a page of about 80 job ids from the given sets, to find suspect ids or to look up the jobs' lanes
-- (protocol §12.1).
-- KEYS[1] -> any key of the queue
-- ARGV[1] -> odd or groups   ARGV[2] -> cursor in the first set   then names of sets, without the prefix
-- returns the number of sets fully scanned, the cursor in the next set, and (id, group) pairs that depend on ARGV[1].
--   odd: each id that is malformed, has no row, or is in a lane that its row does not name. The group is that of the
--     lane in which the id was found, or ''.
--   groups: each id whose row names a lane, with that lane's group.
-- @include collect_garbage
-- @include read_row
collect_garbage(12)
local out, finished, cursor, left = {}, 0, ARGV[2], 80
while left > 20 and finished + 2 < #ARGV do
  local name = ARGV[finished + 3]
  local lane = string.match(name, '^g:(.*):pending$')
  local page = redis.call('ZSCAN', base .. name, cursor, 'COUNT', left)
  for i = 1, #page[2], 2 do
    local id, group = page[2][i], nil
    local row = read_row(id, 'group', 'state')
    if ARGV[1] == 'groups' then
      group = row and row[1]
    elseif not row or (lane and row[1] ~= lane) or not string.find(id, '^JOB%d%w%w%w%w%w%w%w%w%w%w$') then
      group = lane or ''
    end
    if group then
      out[#out + 1] = id
      out[#out + 1] = group
    end
  end
  cursor, left = page[1], left - 1 - #page[2] / 2
  if cursor ~= '0' then break end
  finished = finished + 1
end
return { finished, cursor, out }
