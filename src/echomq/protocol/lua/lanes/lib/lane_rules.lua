-- A lane's concurrency and rate limits, as set in code or by an operator (protocol §6). The fields of `lanes:rules`:
--   <group>          the rule of the newest send: '<limit> <n> <period ms>', with 0 for none
--   <group>:by_code  the number that this rule has put into `glimit`. Any other number there is an operator's
--   <group>:rate     an operator's '<n> <period ms>', with 0 for none
--   <group>:pause    present if the lane's entry in `resting` is a timed pause rather than an exhausted rate limit
-- `glimit` has the effective concurrency limit, and lists every lane that can be restricted. The value is 'none' if the
-- lane only has a rate or a rest, and 'exempt' if an operator has lifted the limit set in code.
-- @include lane_counts
local rules = base .. 'lanes:rules'

local function check_rule_types()
  redis.call('HLEN', rules)
  redis.call('ZCARD', base .. 'resting')
end

local function is_operators(limit, by_code) return limit and limit ~= 'none' and limit ~= by_code end

-- Update `glimit` to match the lane's fields in `lanes:rules`. Returns whether the lane is still listed in `glimit`.
local function list_lane(group)
  local fields = redis.call('HMGET', rules, group, group .. ':by_code', group .. ':rate', group .. ':pause')
  local rule, by_code, operators_rate, pause = unpack(fields)
  local stays = is_operators(redis.call('HGET', base .. 'glimit', group), by_code)
  local sent = not stays and string.match(rule or '', '^[1-9]%d*')
  if sent then
    redis.call('HSET', rules, group .. ':by_code', sent)
  elseif by_code then
    redis.call('HDEL', rules, group .. ':by_code')
  end
  if stays then return true end
  if not (rule or operators_rate or pause) then
    redis.call('HDEL', base .. 'glimit', group)
    return false
  end
  redis.call('HSET', base .. 'glimit', group, sent or 'none')
  any_limit = true
  return true
end

-- Set or delete a `lanes:rules` field that contains a rate. This ends any rest caused by the old rate, and the next
-- claim checks the lane against the new one.
local function write_rule(group, field, value)
  if value then redis.call('HSET', rules, field, value) else redis.call('HDEL', rules, field) end
  if redis.call('HEXISTS', rules, group .. ':pause') == 0 then redis.call('ZREM', base .. 'resting', group) end
  return list_lane(group)
end

-- Store the rule that came with a sent job. Returns how many jobs became claimable.
local function take_rule(group, rule)
  if redis.call('HGET', rules, group) == rule and redis.call('HEXISTS', base .. 'glimit', group) == 1 then return 0 end
  local before = lane_claimable(group)
  write_rule(group, group, rule)
  return update_ring(group, before)
end
