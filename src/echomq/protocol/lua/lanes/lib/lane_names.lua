-- A lane's name stays in `lanes` while the lane has a job, in any state, or a setting (protocol §6).
-- `lanes:jobs` counts the jobs of named lanes, because scheduled and dead ones and waiting parents cannot be found by lane. Older versions
-- don't count, so a name that they stored, or whose jobs they deleted, may stay until `audit` mends the queue.
-- @include lane_counts

-- `is_listed` spares the look at `glimit`.
local function lane_has_setting(group, is_listed)
  return (is_listed or (is_listed == nil and any_limit and best_effort('HEXISTS', base .. 'glimit', group) ~= 0))
    or best_effort('HEXISTS', base .. 'gweight', group) ~= 0
    or (any_paused and best_effort('SISMEMBER', base .. 'paused', group) ~= 0)
end

-- Whether a lane has neither pending nor active jobs.
local function lane_idle(group)
  return redis.call('EXISTS', lane_of(group)) == 0 and best_effort('HEXISTS', base .. 'gactive', group) == 0
end

-- Whether the queue has no job at all outside its lanes and `active`, whatever the counts say.
local function no_job_elsewhere()
  return redis.call('EXISTS', base .. 'schedule', base .. 'dead', base .. 'flow:parents') == 0
end

-- Store a name, unless it is nil or ''. Returns whether it is new.
local function name_lane(group, name)
  return name and name ~= '' and best_effort('HSETNX', base .. 'lanes', group, name) == 1
end

-- Call when a row gets a group, or once for n of them.
local function count_lane_job(group, name, n)
  if name_lane(group, name) or best_effort('HEXISTS', base .. 'lanes:jobs', group) == 1
    or (best_effort('HEXISTS', base .. 'lanes', group) == 1 and lane_has_setting(group)) then
    best_effort('HINCRBY', base .. 'lanes:jobs', group, n or '1')
  end
end

-- Call when a lane has no job left. The rule that its jobs brought goes too.
local function forget_lane(group)
  best_effort('HDEL', base .. 'lanes:jobs', group)
  local is_listed = any_limit and best_effort('HEXISTS', base .. 'glimit', group) ~= 0
  if is_listed then
    -- Included here so that other lanes do not create these functions.
    -- @include lane_rules
    local is_sound, stays = pcall(write_rule, group, group, nil)
    is_listed = stays or not is_sound
  end
  if not lane_has_setting(group, is_listed) then best_effort('HDEL', base .. 'lanes', group) end
end

local function forget_lane_if_unused(group)
  if not lane_idle(group) then return end
  if best_effort('HEXISTS', base .. 'lanes:jobs', group) == 0 or no_job_elsewhere() then forget_lane(group) end
end

-- Call when a row with a group is deleted or gets another, after it has left its set; or once for n of them.
-- `is_open` spares the look at a lane that is known to have pending jobs.
local function uncount_lane_job(group, n, is_open)
  local left = best_effort('HINCRBY', base .. 'lanes:jobs', group, (n or 1) == 1 and '-1' or -n) or -1
  if left <= 0 then best_effort('HDEL', base .. 'lanes:jobs', group) end
  if is_open or not lane_idle(group) then return end
  if left == 0 or no_job_elsewhere() then forget_lane(group) end
end
