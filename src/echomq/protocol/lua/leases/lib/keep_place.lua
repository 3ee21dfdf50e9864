-- Put a job that has left `active` back into its ordered lane, and make the lane wait until `due` or until the job
-- expires (protocol §6). `kind` is as in lane_wait.lua, and `claimed` is the time of the job's claim, if known. Returns
-- how many jobs became claimable, including the `opened` that leave_place returned.
-- @include make_pending
-- @include pause_lane
-- @include expiry

local function keep_place(id, group, due, kind, opened, claimed)
  redis.call('HSET', row_of(id), 'due_ms', string.format('%.0f', math.max(due, now)))
  local expiry = tonumber(expiry_of(redis.call('HGET', row_of(id), 'payload')) or nil)
  -- End the wait at the job's expiry, unless the job had already expired when it was claimed. In that case its consumer
  -- ignores expiry, and ending the wait early would cause a busy loop.
  if expiry and expiry >= (tonumber(claimed) or 0) then due = math.min(due, expiry + 1) end
  if due > now then pause_lane(group, due, id, kind) end
  return make_pending(id, group) + (due > now and 0 or opened)
end
