#!lua flags=no-writes
-- view flow links: read the parents and children of some jobs, to draw their flow (protocol §8). It reads no payload.
-- For the links that are needed to retry a flow, see view_relatives.lua.
-- KEYS[1] -> any key of the queue
-- ARGV[1] -> a child that must always be listed   ARGV[2] -> the maximum number of other children per outcome
-- ARGV[3] ... -> ids
-- returns for each job that still has any key: id; state; `parent`, `parent_queue` and `also`, or nil; 1 if it has
--   gathered children (protocol §15), or 0; the number of outstanding children, or nil; and if it has that number, a
--   list {count, some ids} for each of processed, failed and unsuccessful. If a count exceeds ARGV[2], only the child
--   ARGV[1] is listed, plus a sample if the call is for a single job.
-- @include collect_garbage
-- @include read_row
-- @include values_key
local function ended(key)
  local most, found = tonumber(ARGV[2]), { redis.call('HLEN', key) }
  if found[1] == 0 then return found end
  if found[1] <= most then return { found[1], unpack(redis.call('HKEYS', key)) } end
  -- HSCAN also returns the values, and results may be large, so scan `processed` with COUNT 1.
  local count = string.sub(key, -9) == 'processed' and 1 or most
  local page = #ARGV == 3 and redis.call('HSCAN', key, 0, 'COUNT', count)[2] or {}
  for i = 1, math.min(#page / 2, most) do found[i + 1] = page[2 * i - 1] end
  if redis.call('HEXISTS', key, ARGV[1]) == 1 then found[#found + 1] = ARGV[1] end
  return found
end

collect_garbage(4 * #ARGV)
local out = {}
for i = 3, #ARGV do
  local id, key = ARGV[i], row_of(ARGV[i])
  if redis.call('EXISTS', key, key .. ':result', key .. ':dependencies') > 0 then
    local fields = { 'state', 'parent', 'parent_queue', 'also', 'child_news' }
    local row = read_row(id, unpack(fields)) or read_row(id .. ':info', unpack(fields)) or {}
    local state, parent, parent_queue, also, child_news = unpack(row)
    local outstanding = redis.call('GET', key .. ':dependencies')
    local job = { id, state or 'completed', parent or false, parent_queue or false, also or false,
      child_news and 1 or 0, outstanding }
    if outstanding then
      job[8], job[9], job[10] = ended(values_key(key)), ended(key .. ':failed'), ended(key .. ':unsuccessful')
    end
    out[#out + 1] = job
  end
end
return out
