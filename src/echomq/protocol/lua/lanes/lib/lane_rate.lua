-- A lane's rate limit allows at most `most` claims in any `period` (protocol §6). `g:<group>:starts` has the times of
-- the last `most` claims, newest first, so the limit is reached while the oldest of them is inside the window.
-- A claim spends the rate in spend_lane_rate.lua, and an operator sets it with lane_set_rate.lua.
-- @include now
-- @include key_prefix

-- Return a lane's effective rate: the rate that an operator set, or else the rate that came with the newest send.
-- Returns nil if there is no rate.
local function rate_in_force(group, operators, sent)
  local most, period = string.match(operators or sent or '', '([1-9]%d*) ([1-9]%d*)$')
  local starts = most and base .. 'g:' .. group .. ':starts'
  return most and { most = tonumber(most), period = tonumber(period), group = group, starts = starts }
end

-- Return when the rate limit allows the next claim, or false if it allows one now. The extra 1 ms makes up for times
-- being truncated to whole ms.
local function spent_until(rate)
  local oldest = tonumber(redis.call('LINDEX', rate.starts, rate.most - 1) or nil)
  return oldest ~= nil and oldest + rate.period >= now and oldest + rate.period + 1
end
