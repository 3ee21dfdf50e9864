-- An ordered lane waits for a job that must run again (protocol §6). The job is pending, and the lane has a timed
-- pause. The lane's `<group>:pause` field in `lanes:rules` is `<id> <ms that the wait adds to any other pause>`,
-- followed by ` retry` if the job has failed. pause_lane.lua starts such a wait.
-- @include now
-- @include key_prefix
-- @include best_effort
-- @include wake

-- Return the job that a lane waits for, when the wait ends, the ms that the wait adds to any other pause, and its kind
-- (' retry' or ''). Returns nil if the lane waits for no job.
local function lane_wait(group)
  local field = group and best_effort('HGET', base .. 'lanes:rules', group .. ':pause')
  local id, added, kind = string.match(field or '', '^(%w+) (%d+)(.*)$')
  local ends = id and tonumber(best_effort('ZSCORE', base .. 'resting', group) or nil)
  if ends then return id, ends, tonumber(added), kind end
end

local function write_pause(group, ends, id, added, kind)
  local field = id and added > 0 and string.format('%s %.0f%s', id, added, kind) or '1'
  redis.call('HSET', base .. 'lanes:rules', group .. ':pause', field)
  redis.call('ZADD', base .. 'resting', string.format('%.0f', ends), group)
  wake_if_first(base .. 'resting', group)
end

-- If the lane is waiting for this job, move the end of the wait to `due` and return true. Any other pause of the lane
-- still lasts until its own end. As after any pause, `promote` reopens the lane.
local function move_lane_wait(group, id, due)
  local awaited, ends, added, kind = lane_wait(group)
  if awaited ~= id then return false end
  local without_job = math.max(ends - added, now)
  write_pause(group, math.max(due, without_job), id, due - without_job, kind)
  best_effort('HSET', base .. 'job:' .. id, 'due_ms', string.format('%.0f', math.max(due, now)))
  return true
end

-- End a lane's wait if the job that it waits for is no longer in the lane. Call after removing jobs from a lane.
local function end_wait_for_gone_job(group)
  local id, ends, added = lane_wait(group)
  if id and not redis.call('ZSCORE', base .. 'g:' .. group .. ':pending', id) then write_pause(group, ends - added) end
end
