-- The lanes' part in completing many jobs (protocol §6): as leave_place and uncount_lane_job would for each, in order.
-- The caller removes the jobs from `active`.
-- @include check_types
-- @include lane_names
-- @include rare_paths
skip_absent_settings()
local claimable, ending, leaving = {}, {}, {}
-- Call for each job before its first write. Returns false if a key of its lane has the wrong type.
local function is_writable(group)
  if claimable[group] then return true end
  local readable, count = pcall(check_lane_types, group)
  if readable then claimable[group], ending[group] = count, 0 end
  return readable
end
-- Note a job that is completed. `pending_id` is its id if it is not active.
local function note_leaving(group, pending_id)
  leaving[#leaving + 1] = pending_id and { pending_id, group } or group
  if not pending_id then ending[group] = ending[group] + 1 end
end
-- Returns how many jobs became claimable. Lanes join the ring in the order in which they open, so a closed lane is
-- updated job by job, and an open one once for all its jobs.
local function leave_lanes()
  local opened = 0
  for _, group in ipairs(leaving) do
    if type(group) == 'table' then
      local id, lane = unpack(group)
      opened = opened + rare_paths().leave_place(id, lane, 'pending')
      claimable[lane] = lane_claimable(lane)
      uncount_lane_job(lane)
    elseif ending[group] > 0 then
      local before = claimable[group]
      local n = before > 0 and ending[group] or 1
      ending[group] = ending[group] - n
      decrement_lane_active(group, n)
      local more = (before == 0 or any_limit) and update_ring(group, before) or 0
      opened, claimable[group] = opened + more, before + more
      uncount_lane_job(group, n, before + more > 0)
    end
  end
  return opened
end
