-- Whether an id found in the set `from` is also in the set that matches the job's state. If so, the entry in `from` is
-- a leftover from another client, and any script that finds it removes it (protocol §12.1).
-- @include key_prefix
-- @include best_effort
local places = { active = 'active', scheduled = 'schedule', dead = 'dead' }

local function is_misplaced(id, state, from)
  local place = places[state]
  return place and place ~= from and best_effort('ZSCORE', base .. place, id)
end
