-- Stop claims from a lane until a given time (protocol §6). If two such pauses overlap, the later end wins. The caller
-- has called check_lane_types and check_rule_types. For an indefinite pause, see lane_pause.lua.
-- @include lane_rules
-- @include lane_wait

-- Pause the lane until `ends`. If `id` and `kind` are given, the pause is a wait for that job: see lane_wait.lua.
local function pause_lane(group, ends, id, kind)
  local before = lane_claimable(group)
  -- A pause overwrites a rest caused by the rate limit. That is safe, because the next claim checks the rate again.
  local is_paused = redis.call('HEXISTS', rules, group .. ':pause') == 1
  local was = math.max(is_paused and tonumber(redis.call('ZSCORE', base .. 'resting', group) or nil) or 0, now)
  if ends > was then
    write_pause(group, ends, id, ends - was, kind)
  else
    local awaited, _, added, its_kind = lane_wait(group)
    write_pause(group, was, awaited, math.min(added or 0, was - ends), its_kind)
  end
  list_lane(group)
  update_ring(group, before)
end
