#!lua flags=allow-oom
-- audit ring missing: confirm that these open lanes, which the caller did not find on the ring, are still missing from
-- it, and add them on request (protocol §12.1). The script reads only the tail of the ring, and trusts the caller's
-- search for the rest. That search is valid only if the lane's state (a hash, see lane_state.lua) is unchanged and no
-- other audit has added lanes since. `ring:mended` shows the latter: it changes whenever an audit adds lanes.
-- KEYS[1] -> any key of the queue
-- ARGV[1] -> mend or ''   ARGV[2] -> `ring:mended` before the search, or ''   then per lane: group, its state
-- returns the current `ring:mended`, then the violations; an empty list if the search must be repeated
-- @include collect_garbage
-- @include lane_state
-- @include wake
collect_garbage(12)
local ring, mended = base .. 'ring', base .. 'ring:mended'
local out, on, claimable = { redis.call('GET', mended) or '' }, {}, 0
if out[1] ~= ARGV[2] then return {} end
for _, group in ipairs(redis.call('LRANGE', ring, -SHORT_RING, -1)) do on[group] = true end
for i = 3, #ARGV, 2 do
  local group = ARGV[i]
  local jobs = lane_claimable(group)
  if jobs > 0 and not on[group] and lane_state(group) == ARGV[i + 1] then
    out[#out + 1] = 'lane ' .. group .. ' is serviceable, on the ring 0 times'
    if ARGV[1] == 'mend' then
      redis.call('RPUSH', ring, group)
      stale_entries().write(group, 0)
      claimable = claimable + jobs
    end
  end
end
if claimable > 0 then
  out[1] = table.concat(redis.call('TIME'), '.')
  redis.call('SET', mended, out[1], 'EX', 600)
  wake(claimable)
end
return out
