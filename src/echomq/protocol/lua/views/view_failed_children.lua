#!lua flags=no-writes
-- view failed children: read a page of the children whose death killed a parent, without their errors (protocol §8).
-- KEYS[1] -> the parent's :failed
-- ARGV[1] -> cursor   ARGV[2] -> approximate page size
-- returns the next cursor, 0 at the end; then the ids
local page = redis.call('HSCAN', KEYS[1], ARGV[1], 'COUNT', ARGV[2])
local out = { page[1] }
for i = 1, #page[2], 2 do out[#out + 1] = page[2][i] end
return out
