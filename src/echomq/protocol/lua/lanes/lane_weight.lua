#!lua flags=allow-oom
-- lane weight: set how many jobs a lane gets in its turn (protocol §6).
-- A claim applies the weight in weighted_turns.lua.
-- KEYS[1] -> gweight
-- ARGV[1] -> group   ARGV[2] -> w >= 1, or none to remove the weight   ARGV[3] -> the lane's name; optional
-- returns 1; ERR if w is not a positive integer
-- @include parse_number
-- @include lane_names

local function end_turn()
  local owed = base .. 'turn:lane'
  if string.match(best_effort('GET', owed) or '', '^%w+') == ARGV[1] then redis.call('DEL', owed) end
end

if ARGV[2] == 'none' then
  if redis.call('HDEL', KEYS[1], ARGV[1]) == 1 then forget_lane_if_unused(ARGV[1]) end
  end_turn()
  return 1
end
local weight = parse_number(ARGV[2])
if not weight or weight < 1 then return redis.error_reply('ERR weight must be a positive integer') end
redis.call('HSET', KEYS[1], ARGV[1], ARGV[2])
name_lane(ARGV[1], ARGV[3])
end_turn()
return 1
