-- Whether an id found in `from` is also in the set that its state names. Another client left it behind, and whichever
-- script finds it drops it (protocol §12.1).
-- @include key_prefix
-- @include best_effort
local places = { active = 'active', scheduled = 'schedule', dead = 'dead' }

local function is_misplaced(id, state, from)
  local place = places[state]
  return place and place ~= from and best_effort('ZSCORE', base .. place, id)
end
