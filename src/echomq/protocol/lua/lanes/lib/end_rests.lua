-- End the rests of up to 1,000 lanes, whether they rest for a timed pause or an exhausted rate limit (protocol §6).
-- @include lane_names
-- @include lane_rules

-- End the rests of the given lanes, and return how many jobs became claimable. A lane with a key of the wrong type
-- stays off the ring, and is left for `audit` to find.
local function end_rests(groups)
  local fields, opened = {}, 0
  for i, group in ipairs(groups) do fields[i] = group .. ':pause' end
  local pauses = best_effort('HMGET', rules, unpack(fields)) or {}
  redis.call('ZREM', base .. 'resting', unpack(groups))
  skip_absent_settings()
  any_resting = false
  local function open(group, was_paused)
    if was_paused then
      redis.call('HDEL', rules, group .. ':pause')
      list_lane(group)
    end
    local jobs = update_ring(group, 0)
    opened = opened + jobs
    if jobs == 0 then forget_lane_if_unused(group) end
  end
  for i, group in ipairs(groups) do pcall(open, group, pauses[i]) end
  any_resting = true
  return opened
end
