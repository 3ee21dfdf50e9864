#!lua flags=no-writes
-- audit parent links: find which of these jobs have a parent in the given queue, which may be this one (protocol §8,
-- §12.1).
-- KEYS[1] -> any key of the children's queue
-- ARGV[1] -> the parents' queue   then ids
-- returns a list of (child, parent) pairs. A dead child that notifies the parent through the outbox follows a `!`,
--   because that notice may have been lost
-- @include collect_garbage
-- @include flow_conflict
-- @include tell_parent
collect_garbage(12)
local out = {}

local function note(child, queue, parent)
  if queue ~= ARGV[1] then return end
  out[#out + 1] = child
  out[#out + 1] = parent
end

for i = 2, #ARGV do
  local row = read_row(ARGV[i], 'parent', 'parent_queue', 'also', 'state')
  local parent, parent_queue, also, state = unpack(row or {})
  if parent then
    local notifier = state == 'dead' and '!' .. ARGV[i] or ARGV[i]
    note(parent_queue and notifier or ARGV[i], parent_queue or THIS_QUEUE, parent)
    for queue, other in further_parents(also) do note(notifier, queue, other) end
  end
end
return out
