#!lua flags=no-writes
-- field sizes: measure fields of a hash, so that the caller can read them in short steps (protocol §15).
-- KEYS[1] -> a row, or a parent's record of its children
-- ARGV -> fields
-- returns the size of each field in bytes, 0 for a missing field
local sizes = {}
for i = 1, #ARGV do sizes[i] = redis.call('HSTRLEN', KEYS[1], ARGV[i]) end
return sizes
