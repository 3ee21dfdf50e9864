#!lua flags=no-writes
-- view lanes: read the counts and settings of some lanes atomically (protocol §6, §7).
-- KEYS[1] -> any key of the queue
-- ARGV -> group ...
-- returns a list per lane: group, depth, its oldest id or '', active, limit, weight, text (nil when absent), 1 paused or
--   0, how many could be claimed now, its head_times
-- @include lane_counts
-- @include head_times
local out = {}
for i, group in ipairs(ARGV) do
  local lane = lane_of(group)
  local times, oldest = head_times(lane, 5)
  out[i] = {
    group, redis.call('ZCARD', lane), oldest,
    redis.call('HGET', base .. 'gactive', group), redis.call('HGET', base .. 'glimit', group),
    redis.call('HGET', base .. 'gweight', group), redis.call('HGET', base .. 'lanes', group),
    redis.call('SISMEMBER', base .. 'paused', group), lane_claimable(group), times,
  }
end
return out
