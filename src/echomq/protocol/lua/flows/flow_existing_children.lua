#!lua flags=no-writes
-- flow existing children: for children whose parents are in other queues, find which need not be added, because they
-- are still live or their notice is in the outbox (protocol §8).
-- KEYS[1] -> flow:outbox
-- ARGV[1] -> how many of the outbox's entries are still to be read, or '' for all
--   then three per child: id, parent, the parent's queue
-- returns {1 or 0 per child, in order; how many entries are still to be read}. It reads from the end, because a
--   delivery moves entries towards the head.
-- @include flow_conflict
local out, missing, lost = {}, {}, 0
for i = 2, #ARGV, 3 do
  local id, n = ARGV[i], #out + 1
  local row = read_row(id, 'parent', 'parent_queue', 'state')
  local parent, parent_queue, state = unpack(row or {})
  out[n] = is_same_parent(parent, parent_queue, ARGV[i + 1], ARGV[i + 2]) and state ~= 'dead' and 1 or 0
  if out[n] == 0 then
    missing[table.concat({ ARGV[i + 2], ARGV[i + 1], id }, '\0')] = n
    lost = lost + 1
  end
end
local unread = lost > 0 and (tonumber(ARGV[1]) or redis.call('LLEN', KEYS[1])) or 0
if unread == 0 then return { out, 0 } end
local first = math.max(unread - 500, 0)
for _, entry in ipairs(redis.call('LRANGE', KEYS[1], first, unread - 1)) do
  if string.sub(entry, 1, 6) == '\0fail\0' then entry = string.sub(entry, 7) end
  local n = missing[string.match(entry, '^([^%z]*%z[^%z]*%z[^%z]*)%z')]
  if n then out[n] = 1 end
end
return { out, first }
