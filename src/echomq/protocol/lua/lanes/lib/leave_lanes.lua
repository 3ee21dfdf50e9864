-- Update the lanes of up to 1,000 completed jobs, as leave_place and uncount_lane_job would for each job (protocol §6).
-- A completion can reopen a lane that was at its limit, and lanes must join the ring in the order in which they reopen.
-- So closed lanes are updated one job at a time. Open lanes are already on the ring, and are updated in bulk.
-- The caller removes the jobs from `active`.
-- @include check_types
-- @include lane_names
-- @include rare_paths
skip_absent_settings()
local claimable, open_lanes, ending, in_order = {}, {}, {}, {}

-- Whether all the keys of a lane have the right types. Call for each completed job, before writing anything for it.
local function is_writable(group)
  if claimable[group] then return true end
  local readable, count = pcall(check_lane_types, group)
  if readable then claimable[group] = count end
  return readable
end

-- Record a completed job for leave_lanes. `pending_id` is the job's id if it was pending rather than active.
local function note_leaving(group, pending_id)
  if pending_id or claimable[group] == 0 then
    in_order[#in_order + 1] = { group, pending_id }
  else
    if not ending[group] then open_lanes[#open_lanes + 1] = group end
    ending[group] = (ending[group] or 0) + 1
  end
end

-- Update the ring and the lane's job count after n of its jobs have completed. The caller has already lowered the
-- lane's active count. Returns how many of the lane's jobs became claimable.
local function after_leaving(group, n)
  local before = claimable[group]
  local opened = (before == 0 or any_limit) and update_ring(group, before) or 0
  claimable[group] = before + opened
  uncount_lane_job(group, n, before + opened > 0)
  return opened
end

local function leave_open_lanes()
  local active, emptied, opened = best_effort('HMGET', base .. 'gactive', unpack(open_lanes)) or {}, {}, 0
  for i, group in ipairs(open_lanes) do
    if active[i] == '1' then emptied[#emptied + 1] = group else decrement_lane_active(group, ending[group]) end
  end
  if #emptied > 0 then redis.call('HDEL', base .. 'gactive', unpack(emptied)) end
  for _, group in ipairs(open_lanes) do opened = opened + after_leaving(group, ending[group]) end
  return opened
end

-- Update the lanes of all the recorded jobs, and return how many jobs became claimable.
local function leave_lanes()
  local opened = #open_lanes > 0 and leave_open_lanes() or 0
  for _, job in ipairs(in_order) do
    local group, pending_id = job[1], job[2]
    if pending_id then
      opened = opened + rare_paths().leave_place(pending_id, group, 'pending')
      claimable[group] = lane_claimable(group)
      uncount_lane_job(group)
    else
      decrement_lane_active(group)
      opened = opened + after_leaving(group)
    end
  end
  return opened
end
