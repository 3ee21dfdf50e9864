-- Lane bookkeeping (protocol §6). The ring lists, once each, exactly the lanes that have jobs, are neither paused nor
-- resting and are below their limit; a long ring may also have stale entries. `gactive` counts each lane's
-- active jobs.
-- @include key_prefix
-- @include best_effort
-- @include stale_entries

local function lane_of(group) return base .. 'g:' .. group .. ':pending' end

-- Whether any lane may be paused, limited or resting. Scripts that read many lanes call skip_absent_settings to clear
-- the flag of each setting that no lane has, so that the setting is not read for every lane. Code that writes such a
-- setting must set its flag again.
local any_paused, any_limit, any_resting = true, true, true

local function skip_absent_settings()
  -- EXISTS counts a key once per mention, so naming `glimit` twice lets one call show which of `paused` and `glimit`
  -- exist.
  local found = redis.call('EXISTS', base .. 'paused', base .. 'glimit', base .. 'glimit')
  any_paused, any_limit = found % 2 == 1, found >= 2
  any_resting = any_limit and redis.call('EXISTS', base .. 'resting') == 1
end

-- Return how many of a lane's jobs could be claimed now, ignoring its rate limit.
-- A resting lane counts as closed until `promote` ends the rest, even if its time is up. This is because update_ring
-- compares the result with an earlier one, so the result must not depend on the clock. Every resting lane is listed in
-- `glimit`, so other lanes skip the lookup in `resting`.
local function lane_claimable(group)
  local depth = redis.call('ZCARD', lane_of(group))
  if depth == 0 or (any_paused and redis.call('SISMEMBER', base .. 'paused', group) == 1) then return 0 end
  local limit = any_limit and redis.call('HGET', base .. 'glimit', group)
  if not limit then return depth end
  if any_resting and best_effort('ZSCORE', base .. 'resting', group) then return 0 end
  limit = tonumber(limit)
  if not limit then return depth end
  local active = tonumber(redis.call('HGET', base .. 'gactive', group) or nil) or 0
  return math.max(math.min(depth, limit - active), 0)
end

local function lane_open(group) return lane_claimable(group) > 0 end

-- Add a lane to the ring or remove it, after anything that may have opened or closed the lane. `before` is the result
-- of lane_claimable before that change; without it, the whole ring may be searched. Returns how many more jobs are
-- claimable now, which is the number of wakes to push (protocol §12.2).
local function update_ring(group, before)
  local served = lane_claimable(group)
  if served > 0 and before ~= nil and before > 0 then return math.max(served - before, 0) end
  local ring = base .. 'ring'
  local length = redis.call('LLEN', ring)
  if before == nil or length <= SHORT_RING then
    if served > 0 then
      if not redis.call('LPOS', ring, group) then redis.call('RPUSH', ring, group) end
    elseif redis.call('LREM', ring, 0, group) > 0 then
      stale_entries().write(group, 0)
    end
  elseif before > 0 then
    stale_entries().close(group)
  elseif served > 0 and best_effort('HEXISTS', base .. 'ring:stale', group) == 1 then
    local stale = stale_entries()
    redis.call('RPUSH', ring, group)
    stale.write(group, (stale.read(group)), stale.head() + length)
  elseif served > 0 and redis.call('LINDEX', ring, -1) ~= group then
    -- The lane has just opened, so append it to the ring. The condition skips a lane that is already the last entry,
    -- which is the case while a claim is taking jobs from it.
    redis.call('RPUSH', ring, group)
  end
  return math.max(served - (before or 0), 0)
end

-- Lower a lane's count of active jobs by n (default 1). Call update_ring afterwards, once the lane's contents are
-- final.
local function decrement_lane_active(group, n)
  local left = best_effort('HINCRBY', base .. 'gactive', group, (n or 1) == 1 and '-1' or -n) or 0
  if left <= 0 then best_effort('HDEL', base .. 'gactive', group) end
end
