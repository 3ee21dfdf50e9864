-- Refund the rate limit for a job that was claimed at `claimed` but never started (protocol §6, §7). Only the window
-- that was charged is refunded, so actual starts never exceed the rate. Call once, after the job has left `active`.
-- For how a claim is charged, see rate_ceiling_pause.lua and spend_lane_rate.lua.
-- @include lane_counts
-- @include wake
-- @include expiry
-- @include rate_window

local function refund_queue_rate(claimed)
  local most, period = unpack(redis.call('HMGET', base .. 'meta', 'max', 'period_ms'))
  if not (most and period) then return end
  local spent, ends = read_window()
  if not ends or ends - tonumber(period) > tonumber(claimed) then return end
  write_window(spent - 1, ends)
  if spent >= tonumber(most) then wake(1) end
end

local function refund_lane_rate(claimed, group)
  if redis.call('LREM', base .. 'g:' .. group .. ':starts', 1, claimed) == 0 then return end
  local is_paused = redis.call('HEXISTS', base .. 'lanes:rules', group .. ':pause') == 1
  if not is_paused and redis.call('ZREM', base .. 'resting', group) == 1 then wake(update_ring(group, 0)) end
end

-- The job has already moved, so ignore errors: a key of the wrong type only means that the refund is lost.
local function refund_rate(claimed, group)
  pcall(refund_queue_rate, claimed)
  if group then pcall(refund_lane_rate, claimed, group) end
end

-- Refund a job that is handed back, unless it had already expired when it was claimed, and so was never charged.
local function refund_unstarted(id, claimed, group)
  local expiry = tonumber(expiry_of(redis.call('HGET', base .. 'job:' .. id, 'payload')) or nil)
  if not expiry or expiry >= tonumber(claimed) then refund_rate(claimed, group) end
end
