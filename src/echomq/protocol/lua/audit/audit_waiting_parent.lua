#!lua flags=no-writes
-- audit waiting parent: compare how many children a parent waits for with the children that were found (protocol §8,
-- §12.1).
-- KEYS[1] -> parent's row
-- ARGV -> children
-- returns {the number of children that the parent waits for, or 0 if it is no longer waiting; the number of the given
--   children that it has not counted as finished}
-- @include tell_parent
local open = 0
for _, child in ipairs(ARGV) do
  if not counted(KEYS[1], child) then open = open + 1 end
end
local state = redis.pcall('HGET', KEYS[1], 'state')
if state ~= 'awaiting_children' or redis.call('EXISTS', base .. 'flow:adding') == 1 then return { 0, open } end
return { math.max(tonumber(redis.call('GET', KEYS[1] .. ':dependencies') or nil) or 0, 0), open }
