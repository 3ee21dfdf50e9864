#!lua flags=allow-oom
-- audit lane counts: compare each given lane's stored count of active jobs (`gactive`) with the actual number, and
-- repair it on request (protocol §12.1). If the queue has few active jobs, the script counts them itself. Otherwise it
-- uses the caller's count, and skips any lane whose state (a hash, see lane_state.lua) shows that a job has started or
-- ended since the caller counted.
-- KEYS[1] -> any key of the queue
-- ARGV[1] -> mend or ''   ARGV[2] -> the maximum number of jobs for the script to count itself
-- then per lane: group, its state or '', the caller's count
-- returns the violations
-- @include collect_garbage
-- @include lane_state
-- @include wake
collect_garbage(12)
local out, counts = {}, nil
if redis.call('ZCARD', base .. 'active') <= tonumber(ARGV[2]) then
  counts = {}
  for _, id in ipairs(redis.call('ZRANGE', base .. 'active', 0, -1)) do
    local row = read_row(id, 'group', 'state')
    if row and row[1] then counts[row[1]] = (counts[row[1]] or 0) + 1 end
  end
end
for i = 3, #ARGV, 3 do
  local group = ARGV[i]
  local stored = redis.call('HGET', base .. 'gactive', group)
  local right = counts and tostring(counts[group] or 0) or ARGV[i + 2]
  if (stored or '0') ~= right and (counts or lane_state(group) == ARGV[i + 1]) then
    out[#out + 1] = 'gactive of ' .. group .. ' is ' .. (stored or 'missing') .. ', its active jobs are ' .. right
    if ARGV[1] == 'mend' then
      local readable, before = pcall(lane_claimable, group)
      redis.call('HDEL', base .. 'gactive', group)
      if right ~= '0' then redis.call('HSET', base .. 'gactive', group, right) end
      if readable then pcall(function() wake(update_ring(group, before)) end) end
    end
  end
end
return out
