-- Return how many pending jobs of a job's lane come before it, or false if the job is not among them (protocol §7).
-- The jobs without a lane count as one lane.
-- @include lane_counts

local function position_of(id, group)
  return redis.call('ZRANK', group and lane_of(group) or base .. 'pending', id)
end
