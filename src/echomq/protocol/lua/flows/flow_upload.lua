#!lua
-- flow upload: store one part of a large flow (protocol §8). The parts expire unless all of them arrive. With the last
-- part the flow is accepted, and from then on any client can build it. Safe to repeat.
-- If the root has the option `minted`, accepting the flow also adds the root, so that no other job can take its id.
-- KEYS[1] -> flow:parts:<digest>   KEYS[2] -> flow:adding
-- ARGV[1] -> digest   ARGV[2] -> the part's number, from 1   ARGV[3] -> number of parts   ARGV[4] -> ms to wait for the
--   next part   then the nodes, as for flow_add.lua
-- returns 1 if the flow is accepted; 0 if parts are still missing; or a refusal of flow_add.lua for that root
-- @include key_prefix
-- @include flow_arguments
redis.call('LLEN', base .. 'flow:adding')
if redis.call('HEXISTS', KEYS[1], 'next') == 1 then return 1 end
local nodes, options = flow_arguments(5)
-- A stored part is one MessagePack value for the nodes, and a second one if they have options.
redis.call('HSET', KEYS[1], ARGV[2], cmsgpack.pack(nodes) .. (next(options) and cmsgpack.pack(options) or ''))
redis.call('PEXPIRE', KEYS[1], ARGV[4])
if redis.call('HLEN', KEYS[1]) < tonumber(ARGV[3]) then return 0 end
local first_nodes, first_options = cmsgpack.unpack(redis.call('HGET', KEYS[1], 1))
local root = first_nodes[1]
if first_options and first_options[root] and first_options[root].minted then
  -- @include add_flow_nodes
  check_types('pending', 'flow:held')
  local answers = add_flow_nodes({ unpack(first_nodes, 1, 5) }, first_options)
  if answers.err then return answers end
  redis.call('HSET', KEYS[1], 'root', root)
end
redis.call('PERSIST', KEYS[1])
redis.call('HSET', KEYS[1], 'next', 1)
redis.call('RPUSH', base .. 'flow:adding', ARGV[1])
return 1
