#!lua flags=no-writes
-- flow check: check one part of a large flow for conflicts before any of the flow is written (protocol §8).
-- KEYS[1] -> flow:parts:<digest>
-- ARGV -> three per node: id, parent or '', number of children
-- returns per node, in order: {1 if its parent is missing or no longer needs it, 1 if its id is in use, why the job
--   with that id conflicts with the node or ''}; {} if the same flow is accepted and being built
-- @include add_flow_nodes
check_types('pending', 'flow:held')
local out = {}
if redis.call('HEXISTS', KEYS[1], 'next') == 1 then return out end
for i = 1, #ARGV, 3 do
  local id, parent = ARGV[i], ARGV[i + 1]
  local exists = node_exists(id)
  local why = exists and flow_conflict(id, parent, '', tonumber(ARGV[i + 2]))
  out[#out + 1] = { parent ~= '' and settled(parent, id) and 1 or 0, exists and 1 or 0, why or '' }
end
return out
