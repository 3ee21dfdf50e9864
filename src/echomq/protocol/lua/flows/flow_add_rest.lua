#!lua flags=allow-oom
-- flow add rest: flow_add.lua for the nodes below the root of an accepted flow across queues (protocol §8). A full
-- server takes them, because the parents that wait for them would otherwise keep it full.
-- KEYS[1] -> pending
-- ARGV -> as for flow_add.lua
-- returns the same
-- @include flow_arguments
-- @include add_flow_nodes
check_types('pending')
return add_flow_nodes(flow_arguments(1))
