-- How many jobs a lane gets in its turn (protocol §6).
-- The script of the same name sets the weight.
-- @include key_prefix
-- @include best_effort

local function weight_of(group, default)
  local weight = tonumber(best_effort('HGET', base .. 'gweight', group) or nil) or default
  return weight and weight > 1 and math.floor(math.min(weight, 2 ^ 53)) or 1
end
