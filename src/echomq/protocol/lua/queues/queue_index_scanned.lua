-- queue index scanned: record the progress of the scan for queues that are missing from the index (protocol §2). Like
-- queue_index_add, it has no `#!lua` line.
-- KEYS[1] -> {emq}:queues:scan
-- ARGV[1] -> the cursor to continue from   ARGV[2] -> the index of its primary; both are 0 after the last key
-- ARGV[3] -> the number of primaries
-- returns 1; 0 if the server or the user cannot write
local function record()
  redis.call('HSET', KEYS[1], 'cursor', ARGV[1], 'primary', ARGV[2], 'at_ms', redis.call('TIME')[1] .. '000')
  if ARGV[1] == '0' and ARGV[2] == '0' then redis.call('HSET', KEYS[1], 'complete', ARGV[3]) end
end

return pcall(record) and 1 or 0
