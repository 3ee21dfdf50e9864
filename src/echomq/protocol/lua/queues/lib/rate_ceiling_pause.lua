-- allowed_claims returns how many jobs may be claimed now and, if fewer than wanted, why: paused, ceiling or rate
-- (protocol §7). spend_rate counts a claim's jobs against the rate limit, and returns whether any were exempt because
-- they had expired. A rate window starts when its first job is claimed.
-- These are the limits of a whole queue. For a lane's, see spend_lane_rate.lua and lane_counts.lua.
-- @include rate_window
-- @include ceiling
local most, period, window_spent, window_ends

local function allowed_claims(want)
  local meta = redis.call('HMGET', base .. 'meta', 'paused', 'max', 'period_ms', 'concurrency')
  local paused, max, period_ms, concurrency = unpack(meta)
  if paused then return 0, 'paused' end
  local why = ''
  local room = ceiling_room(concurrency)
  if room and room < want then want, why = math.max(room, 0), 'ceiling' end
  most, period = tonumber(max or nil), tonumber(period_ms or nil)
  if not most or most < 1 or not period or period < 1 or period > 2 ^ 46 or period % 1 ~= 0 then most = nil end
  if most then
    window_spent, window_ends = read_window()
    local left = most - window_spent
    if left < want then want, why = math.max(left, 0), 'rate' end
  end
  return want, why
end

local function spend_rate(claimed, has_expired)
  if not most then return false end
  local n = 0
  for i = 1, claimed do n = n + (has_expired(i) and 0 or 1) end
  if n == 0 then return claimed > 0 end
  window_spent, window_ends = window_spent + n, window_ends or now + period
  write_window(window_spent, window_ends)
  return n < claimed
end

-- Count claimable jobs, up to 64, to decide how many wakes to push. Returns 0 if a claim would fail. If a key of the
-- wrong type prevents counting, returns the maximum that the limits allow.
local function claimable()
  local gated, room = pcall(allowed_claims, 64)
  if not gated then return 0 end
  local counted, waiting = pcall(waiting_up_to, room)
  return counted and waiting or room
end

-- Return when the rate window ends, on the server's clock. Call after allowed_claims. A window includes the
-- millisecond of its end.
local function window_end() return window_ends and window_ends + 1 or now end
