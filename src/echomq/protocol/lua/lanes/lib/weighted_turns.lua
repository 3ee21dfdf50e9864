-- The part of lane_rotation.lua for a queue with weights. A lane's turn continues after its first job, and `turn:lane`
-- carries the remainder of the turn over to the next claim. A lane that closes loses that remainder (protocol §6).
-- @include lane_weight
local weighted_turns = {}
local owed_lane, owed = string.match(best_effort('GETDEL', base .. 'turn:lane') or '', '^(%w+) (%d+)$')
owed = tonumber(owed) or 0

-- Start a lane's weighted turn. Call after claiming the turn's first job, if the lane is still open.
function weighted_turns.begin(group) owed_lane, owed = group, weight_of(group, default_weight) - 1 end

-- Claim up to n more jobs from the lane whose turn is unfinished. Returns false if there is no such lane.
function weighted_turns.continue(n)
  if owed == 0 then return false end
  local readable, claimable, rate = pcall(read_lane, owed_lane)
  local before, is_open = taken, readable and claimable > 0
  if is_open and not select(2, from_lane(owed_lane, claimable, math.min(owed, n), rate)) then
    update_ring(owed_lane, claimable)
    is_open, touched, lanes = false, true, redis.call('LLEN', ring)
    has_stale = redis.call('EXISTS', base .. 'ring:stale') == 1
  end
  owed = is_open and taken > before and owed - (taken - before) or 0
  return true
end

function weighted_turns.store()
  if owed > 0 and lanes > 0 then redis.call('SET', base .. 'turn:lane', string.format('%s %.0f', owed_lane, owed)) end
end
