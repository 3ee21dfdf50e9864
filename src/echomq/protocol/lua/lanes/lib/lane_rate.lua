-- A lane's rate: never more than `most` claims in any `period` (protocol §6). `g:<group>:starts` has the times of the
-- last `most` claims, newest first, so the rate is spent while the last of them is inside the window.
-- A claim spends the rate in spend_lane_rate.lua, and an operator sets it with lane_set_rate.lua.
-- @include now
-- @include key_prefix

-- Return the rate in force from the operator's field and the sent rule, or nil if there is none.
local function rate_in_force(group, operators, sent)
  local most, period = string.match(operators or sent or '', '([1-9]%d*) ([1-9]%d*)$')
  return most and { most = tonumber(most), period = tonumber(period), starts = base .. 'g:' .. group .. ':starts' }
end

-- Return when a spent rate allows the next claim, or false if it does now. Times are cut to whole ms, hence the 1.
local function spent_until(rate)
  local oldest = tonumber(redis.call('LINDEX', rate.starts, rate.most - 1) or nil)
  return oldest ~= nil and oldest + rate.period >= now and oldest + rate.period + 1
end
