-- queue index add: put queues into the index, or renew their entries (protocol §2). There is no `#!lua` line, so
-- that a replica, or a server that is full or has no disk, runs the script and it can reply 0 instead of an error.
-- KEYS[1] -> {emq}:queues   KEYS[2] -> {emq}:queues:scan
-- ARGV -> name, one of its keys without the base, ...
-- returns 1; 0 if the server or the user cannot write
local function add()
  local first = redis.call('EXISTS', KEYS[1]) == 0
  local seconds = redis.call('TIME')[1]
  for i = 1, #ARGV, 2 do redis.call('HSET', KEYS[1], ARGV[i], seconds .. '000 ' .. ARGV[i + 1]) end
  if not first then return end
  -- An index that is older than every queue needs no first scan, if this is the only primary.
  redis.call('DEL', KEYS[2])
  local page = redis.call('SCAN', 0, 'MATCH', 'emq:{*', 'COUNT', 1000)
  if page[1] == '0' and #page[2] == 0 then redis.call('HSET', KEYS[2], 'complete', 1) end
end

return pcall(add) and 1 or 0
