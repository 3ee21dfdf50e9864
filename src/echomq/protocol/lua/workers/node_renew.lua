#!lua flags=allow-oom
-- node_renew: renew or release the lease on a node number, which the id generator uses (protocol §1).
-- KEYS[1] -> {emq}:node:<n>
-- ARGV[1] -> the holder's value   ARGV[2] -> lease in ms, or 0 to release the node number
-- returns 1; 0 if the caller no longer holds the lease (nothing written)
if redis.call('GET', KEYS[1]) ~= ARGV[1] then return 0 end
return redis.call('PEXPIRE', KEYS[1], ARGV[2])
