-- Find which set a job is in, and move it out of `active` or `pending` (protocol §5, §6).
-- @include read_row
-- @include lane_counts
-- @include lock

-- Return 'active', 'pending' (flat, in its lane, or held until its flow is built), or nil if the job is in neither
-- state.
local function place_of(id, group)
  if redis.call('ZSCORE', base .. 'active', id) then return 'active' end
  if redis.call('ZSCORE', base .. 'pending', id) then return 'pending' end
  if group and redis.call('ZSCORE', lane_of(group), id) then return 'pending' end
  if not group and best_effort('ZSCORE', base .. 'flow:held', id) then return 'pending' end
  return nil
end

-- Remove a job from active or pending and update its lane. Returns how many of the lane's jobs became claimable.
local function leave_place(id, group, place)
  local before = group and lane_claimable(group)
  if place == 'active' then
    redis.call('ZREM', base .. 'active', id)
    unlock(id)
    if group then decrement_lane_active(group) end
  else
    if redis.call('ZREM', base .. 'pending', id) == 0 and not group then best_effort('ZREM', base .. 'flow:held', id) end
    if group then
      redis.call('ZREM', lane_of(group), id)
      -- Included inside this block so that jobs without a lane avoid the cost of defining these functions.
      -- @include lane_wait
      end_wait_for_gone_job(group)
    end
  end
  return group and update_ring(group, before) or 0
end
