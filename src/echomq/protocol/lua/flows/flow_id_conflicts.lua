#!lua flags=no-writes
-- flow id conflicts: find the nodes of a new flow whose ids belong to other jobs (protocol §8).
-- KEYS[1] -> pending
-- ARGV -> four per node: id, parent or '', the parent's queue when it is elsewhere, number of children
-- returns per node, in order: why its row is not of this flow, or ''
-- @include flow_conflict
local out = {}
for i = 1, #ARGV, 4 do
  out[#out + 1] = flow_conflict(ARGV[i], ARGV[i + 1], ARGV[i + 2], tonumber(ARGV[i + 3])) or ''
end
return out
