-- Put a job that has left `active` back into its ordered lane, and make the lane wait until `due` or until the job
-- expires (protocol §6). `kind` is ' retry' if the job has failed, or else ''. `claimed` is the time of the job's
-- claim, if known. `opened` is how many of the lane's jobs became claimable when the job left `active`. Returns the
-- total number of jobs that became claimable.
-- @include make_pending
-- @include pause_lane
-- @include expiry

local function keep_place(id, group, due, kind, opened, claimed)
  redis.call('HSET', row_of(id), 'due_ms', string.format('%.0f', math.max(due, now)))
  local expiry = tonumber(expiry_of(redis.call('HGET', row_of(id), 'payload')) or nil)
  -- The lane waits no longer than until the job expires. The exception is a job that had already expired when it was
  -- claimed, which shows that its consumer ignores expiry. Ending the wait early would then make that consumer claim
  -- the job again and again in a busy loop.
  if expiry and expiry >= (tonumber(claimed) or 0) then due = math.min(due, expiry + 1) end
  if due > now then pause_lane(group, due, id, kind) end
  return make_pending(id, group) + (due > now and 0 or opened)
end
