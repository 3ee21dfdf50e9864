-- A script that fails midway is not rolled back, so nothing may fail once a job has left its set. These functions read
-- the keys that a call will write, so that a key of the wrong type fails it before the first write.
-- @include key_prefix
-- @include lane_counts

local function check_types(...)
  for _, name in ipairs({ ... }) do redis.call('ZCARD', base .. name) end
end

-- check_lane_types checks the types of a lane's keys. It returns the lane's number of claimable jobs, since the check
-- computes that anyway.
local ring_checked, settings_checked

local function check_lane_types(group)
  if not group then return end
  ring_checked = ring_checked or redis.call('LLEN', base .. 'ring')
  local claimable = lane_claimable(group)
  if claimable > 0 or settings_checked then return claimable end
  -- For an empty or paused lane, lane_claimable returns early, without reading all the lane's settings. It may read
  -- them later in this call, once the lane has another job, when it is too late to fail. So check their types now.
  redis.call('SISMEMBER', base .. 'paused', group)
  redis.call('HGET', base .. 'glimit', group)
  redis.call('HGET', base .. 'gactive', group)
  settings_checked = true
  return 0
end
