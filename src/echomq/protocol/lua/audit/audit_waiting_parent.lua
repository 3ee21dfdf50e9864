#!lua flags=no-writes
-- audit waiting parent: compare how many children a parent waits for with the children that were found (protocol §8,
-- §12.1).
-- KEYS[1] -> parent's row
-- ARGV -> children. One that follows a `!` is dead, and is left out unless the parent has recorded that
-- returns {the number of children that the parent waits for, or 0 if it is no longer waiting; the number of the given
--   children that it has not counted as finished}
-- @include tell_parent
local open = 0
for _, child in ipairs(ARGV) do
  local dead = string.match(child, '^!(.+)')
  local is_missed = dead and redis.call('HEXISTS', KEYS[1] .. ':failed', dead) == 0
  if not is_missed and not counted(KEYS[1], dead or child) then open = open + 1 end
end
local state = redis.pcall('HGET', KEYS[1], 'state')
if state ~= 'awaiting_children' or redis.call('EXISTS', base .. 'flow:adding') == 1 then return { 0, open } end
return { math.max(tonumber(redis.call('GET', KEYS[1] .. ':dependencies') or nil) or 0, 0), open }
