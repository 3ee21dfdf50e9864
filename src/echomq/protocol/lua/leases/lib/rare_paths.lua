-- Functions needed only for jobs that have a parent, die, are put back or are no longer active. Lua creates a script's
-- functions on every call, which costs more than reading a row, so these are created on first use.
-- @include read_row
-- @include now
-- @include wake
local made

local function rare_paths()
  if made then return made end
  -- @include move_to_dead make_pending job_place
  made = {
    move_to_dead = move_to_dead,
    check_parent_types = check_parent_types,
    tell_parent_done = tell_parent_done,
    add_all_pending = add_all_pending,
    place_of = place_of,
    leave_place = leave_place,
    lane_of = lane_of,
    update_ring = update_ring,
  }
  return made
end
