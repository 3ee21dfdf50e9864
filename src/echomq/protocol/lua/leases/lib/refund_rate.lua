-- Give back what the claim at `claimed` spent for a job that has not started (protocol §6, §7). Only the window that
-- was charged gets it back, so real starts never exceed a rate. Call it once, when the job has left `active`.
-- For the spending, see rate_ceiling_pause.lua and spend_lane_rate.lua.
-- @include lane_counts
-- @include wake

local function refund_queue_rate(claimed)
  local limiter = base .. 'limiter'
  local spent = tonumber(redis.call('GET', limiter) or nil)
  if not spent then return end
  local most, period = unpack(redis.call('HMGET', base .. 'meta', 'max', 'period_ms'))
  if not (most and period) or redis.call('PEXPIRETIME', limiter) - tonumber(period) > tonumber(claimed) then return end
  redis.call(spent > 1 and 'DECR' or 'DEL', limiter)
  if spent >= tonumber(most) then wake(1) end
end

local function refund_lane_rate(claimed, group)
  if redis.call('LREM', base .. 'g:' .. group .. ':starts', 1, claimed) == 0 then return end
  local is_paused = redis.call('HEXISTS', base .. 'lanes:rules', group .. ':pause') == 1
  if not is_paused and redis.call('ZREM', base .. 'resting', group) == 1 then wake(update_ring(group, 0)) end
end

-- The job has already moved, so a key of the wrong type only costs the refund.
local function refund_rate(claimed, group)
  pcall(refund_queue_rate, claimed)
  if group then pcall(refund_lane_rate, claimed, group) end
end
