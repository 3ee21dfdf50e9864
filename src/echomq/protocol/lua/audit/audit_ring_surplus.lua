#!lua flags=allow-oom
-- audit ring surplus: find the lanes that have too many entries on the ring. On request, remove the extra entries from
-- a short ring, or mark them as stale on a long ring (protocol §6, §12.1). An entry counts only if it is still at the
-- position where the caller saw it.
-- KEYS[1] -> any key of the queue
-- ARGV[1] -> mend or ''   then per lane: group, its positions in ascending order with spaces between
-- returns the violations
-- @include collect_garbage
-- @include lane_counts
collect_garbage(12)
local ring, stale, out = base .. 'ring', stale_entries(), {}
local short = redis.call('LLEN', ring) <= SHORT_RING
for i = 2, #ARGV, 2 do
  local group = ARGV[i]
  local readable, open = pcall(lane_open, group)
  if readable and (not open or string.find(ARGV[i + 1], ' ')) then
    local found = short and redis.call('LPOS', ring, group, 'COUNT', 0) or {}
    for at in string.gmatch(short and '' or ARGV[i + 1], '%d+') do
      if redis.call('LINDEX', ring, at) == group then found[#found + 1] = tonumber(at) end
    end
    local surplus = #found - (open and 1 or 0)
    if surplus > stale.read(group) then
      out[#out + 1] = 'lane ' .. group .. ' is ' .. (open and '' or 'not ') .. 'serviceable, on the ring ' .. #found .. ' times'
      if ARGV[1] == 'mend' then
        if short then redis.call('LREM', ring, surplus, group) end
        stale.write(group, short and 0 or surplus, stale.head() + found[#found])
      end
    end
  end
end
return out
