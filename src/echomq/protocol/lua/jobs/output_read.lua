#!lua flags=no-writes
-- output read: a page of what the latest run has yielded; from its start, if that is not the reader's run.
-- KEYS[1] -> row:output
-- ARGV[1] -> the token of the reader's run   ARGV[2] -> how many items the reader has   ARGV[3] -> the most items
-- returns {token, items}
local token = redis.call('LINDEX', KEYS[1], 0) or ARGV[1]
local from = token == ARGV[1] and ARGV[2] or 0
return { token, redis.call('LRANGE', KEYS[1], from + 1, from + ARGV[3]) }
