#!lua flags=no-writes
-- audit outbox: list one page of the undelivered notices for parents in one queue (protocol §8, §12.1). Pages go from
-- the end to the head, because a delivery moves the other notices towards the head.
-- KEYS[1] -> flow:outbox
-- ARGV[1] -> the parents' queue   ARGV[2] -> the number of notices left to read, or -1 for all
-- returns the number of notices left to read, and a list of (child, parent) pairs
if redis.call('TYPE', KEYS[1]).ok ~= 'list' then return { 0, {} } end
local out, left = {}, tonumber(ARGV[2])
if left < 0 then left = redis.call('LLEN', KEYS[1]) end
local first = math.max(left - 100, 0)
for _, entry in ipairs(redis.call('LRANGE', KEYS[1], first, left - 1)) do
  if string.sub(entry, 1, 6) == '\0fail\0' then entry = string.sub(entry, 7) end
  local queue, parent, child = string.match(entry, '^([^%z]*)%z([^%z]*)%z([^%z]*)%z')
  if queue == ARGV[1] then
    out[#out + 1] = child
    out[#out + 1] = parent
  end
end
return { first, out }
