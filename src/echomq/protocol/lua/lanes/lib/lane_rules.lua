-- What the code and operators say about a lane's limit and rate (protocol §6). The fields of `lanes:rules`:
--   <group>          the rule of the newest send: '<limit> <n> <period ms>', with 0 for none
--   <group>:by_code  the number that this rule has put into `glimit`. Any other number there is an operator's
--   <group>:rate     an operator's '<n> <period ms>', with 0 for none
--   <group>:pause    the lane's entry in `resting` is a pause with an end, and not a spent rate
-- `glimit` has the limit in force, and so lists every lane that can be held back: as 'none' if it only has a rate or a
-- rest, and as 'exempt' if an operator has lifted the code's limit.
-- @include lane_counts
local rules = base .. 'lanes:rules'

local function check_rule_types()
  redis.call('HLEN', rules)
  redis.call('ZCARD', base .. 'resting')
end

local function is_operators(limit, by_code) return limit and limit ~= 'none' and limit ~= by_code end

-- Bring `glimit` in line with the lane's fields. Returns whether the lane is still listed there.
local function list_lane(group)
  local said = redis.call('HMGET', rules, group, group .. ':by_code', group .. ':rate', group .. ':pause')
  local stays = is_operators(redis.call('HGET', base .. 'glimit', group), said[2])
  local sent = not stays and string.match(said[1] or '', '^[1-9]%d*')
  if sent then
    redis.call('HSET', rules, group .. ':by_code', sent)
  elseif said[2] then
    redis.call('HDEL', rules, group .. ':by_code')
  end
  if stays then return true end
  if not (said[1] or said[3] or said[4]) then
    redis.call('HDEL', base .. 'glimit', group)
    return false
  end
  redis.call('HSET', base .. 'glimit', group, sent or 'none')
  any_limit = true
  return true
end

-- Set or delete a field that has a rate. A rest under the former rate ends: the next claim judges the lane anew.
local function write_rule(group, field, value)
  if value then redis.call('HSET', rules, field, value) else redis.call('HDEL', rules, field) end
  if redis.call('HEXISTS', rules, group .. ':pause') == 0 then redis.call('ZREM', base .. 'resting', group) end
  return list_lane(group)
end

-- Take the rule of a send. Returns how many jobs became claimable.
local function take_rule(group, rule)
  if redis.call('HGET', rules, group) == rule and redis.call('HEXISTS', base .. 'glimit', group) == 1 then return 0 end
  local before = lane_claimable(group)
  write_rule(group, group, rule)
  return update_ring(group, before)
end
