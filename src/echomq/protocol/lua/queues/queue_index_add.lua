-- queue index add: add queues to the index, or renew their entries (protocol §2). The script has no `#!lua` line, so
-- that it still runs on a replica or on a server that is out of memory or disk, and can reply 0 instead of an error.
-- KEYS[1] -> {emq}:queues   KEYS[2] -> {emq}:queues:scan
-- ARGV -> name, one of its keys without the base, ...
-- returns 1; 0 if the server or the user cannot write
local function add()
  local first = redis.call('EXISTS', KEYS[1]) == 0
  local seconds = redis.call('TIME')[1]
  for i = 1, #ARGV, 2 do redis.call('HSET', KEYS[1], ARGV[i], seconds .. '000 ' .. ARGV[i + 1]) end
  if not first then return end
  -- If the index is created before any queue exists, it is complete without a scan, provided that this is the only
  -- primary.
  redis.call('DEL', KEYS[2])
  local page = redis.call('SCAN', 0, 'MATCH', 'emq:{*', 'COUNT', 1000)
  if page[1] == '0' and #page[2] == 0 then redis.call('HSET', KEYS[2], 'complete', 1) end
end

return pcall(add) and 1 or 0
