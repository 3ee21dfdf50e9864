#!lua flags=no-writes
-- view lanes: read the counts and settings of some lanes atomically (protocol §6, §7).
-- KEYS[1] -> any key of the queue
-- ARGV -> group ...
-- returns a list per lane: group; pending count; oldest id or ''; active count, limit, weight and name, each nil if
--   absent; 1 if paused or 0; how many jobs could be claimed now; when the lane opens, or nil; its `:pause` field, if
--   it opens because a pause ends; its head_times; its rate's n and period ms; who set its limit and who set its
--   rate, each code, operator or nil
-- A rest whose time is over is ignored, so that the lane's jobs are shown as waiting for a worker.
-- @include lane_rules
-- @include lane_rate_room
-- @include head_times
any_resting = false
local out = {}
for i, group in ipairs(ARGV) do
  local lane = lane_of(group)
  local times, oldest = head_times(lane, 5)
  local limit = redis.call('HGET', base .. 'glimit', group)
  local fields = redis.call('HMGET', rules, group, group .. ':by_code', group .. ':rate', group .. ':pause')
  local rule, by_code, operators_rate, pause = unpack(fields)
  local rate = rate_in_force(group, operators_rate, rule)
  local rest = tonumber(redis.call('ZSCORE', base .. 'resting', group) or nil) or 0
  local opens = math.max(rest, rate and spent_until(rate) or 0)
  out[i] = {
    group, redis.call('ZCARD', lane), oldest,
    redis.call('HGET', base .. 'gactive', group), limit,
    redis.call('HGET', base .. 'gweight', group), redis.call('HGET', base .. 'lanes', group),
    redis.call('SISMEMBER', base .. 'paused', group), opens > now and 0 or within_rate(rate, lane_claimable(group)),
    opens > now and opens, rest == opens and pause, times,
    rate and rate.most or false, rate and rate.period or false,
    is_operators(limit, by_code) and 'operator' or tonumber(limit or nil) and 'code' or false,
    operators_rate and 'operator' or rate and 'code' or false,
  }
end
return out
