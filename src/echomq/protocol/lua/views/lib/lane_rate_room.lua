-- Return how many of a lane's `claimable` jobs its rate limit allows to start now (protocol §6). `rate` may be nil.
-- @include lane_rate

local function within_rate(rate, claimable)
  if not rate then return claimable end
  -- The starts are listed newest first, so a binary search finds how many are inside the window.
  local low, high = 0, math.min(redis.call('LLEN', rate.starts), rate.most)
  while low < high and rate.most - high < claimable do
    local middle = math.floor((low + high) / 2)
    local start = tonumber(redis.call('LINDEX', rate.starts, middle)) or 0
    if start + rate.period >= now then low = middle + 1 else high = middle end
  end
  return math.min(claimable, rate.most - high)
end
