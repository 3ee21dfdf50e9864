-- Return how many more jobs may be active in this queue, or nil if it has no concurrency limit (protocol §7). `stored`
-- is the field `concurrency` of `meta`, if the caller has read it.
-- A claim applies the limit in rate_ceiling_pause.lua. check_ceiling.lua only reports it.
-- @include wake

local function ceiling_room(stored)
  if stored == nil then stored = redis.call('HGET', base .. 'meta', 'concurrency') end
  local ceiling = stored and tonumber(stored)
  if not ceiling or ceiling <= 0 then return nil end
  return ceiling - redis.call('ZCARD', base .. 'active')
end

-- Count the jobs that could be claimed if the queue had no concurrency limit. Stops at n jobs or 64 lanes.
local function waiting_up_to(n)
  local ring = redis.call('LLEN', base .. 'ring')
  local waiting = redis.call('ZCARD', base .. 'pending') + ring
  if ring == 0 or waiting >= n then return math.min(waiting, n) end
  -- Included inside this block so that a queue without lanes avoids the cost of defining these functions.
  -- @include lane_counts
  for _, group in ipairs(redis.call('LRANGE', base .. 'ring', 0, 63)) do
    waiting = waiting + math.max(lane_claimable(group) - 1, 0)
    if waiting >= n then return n end
  end
  return waiting
end

local function push_freed_wakes(n, opened)
  local room = ceiling_room()
  if not room then return wake(opened) end
  if room < 1 or n < 1 then return end
  local waiting = waiting_up_to(room)
  return wake(waiting - math.max(math.min(waiting - opened, room - n), 0))
end

-- Push wakes after n jobs stopped being active and `opened` jobs became claimable, but no more than the concurrency
-- limit allows (protocol §12.2). The jobs have already moved, so a key of the wrong type only means that no wakes are
-- pushed. Returns how many were pushed.
local function wake_freed(n, opened)
  local is_sound, pushed = pcall(push_freed_wakes, n, opened)
  return is_sound and pushed or 0
end
