-- Round-robin claiming: lanes take turns with each other and with flat jobs, which have no lane (protocol §6, §12.3).
-- The flat set counts as one more lane, so with L lanes on the ring, none waits for more than L other turns. The `turn`
-- key holds the number of turns until the next flat job. In one turn a lane gets as many jobs as its weight.
-- @include activate_job
-- @include claim_flat
-- @include lane_counts
local ring = base .. 'ring'
-- Whether `pending` was found empty. During a claim it can only refill if a job dies and releases its parent.
local no_flat = false
-- `read_lane` returns a lane's number of claimable jobs, and its rate limit if it has one. `rated` holds the functions
-- that enforce rate limits; read_settings defines them only if the queue has lane rules.
local read_lane, rated, has_stale, has_weights = lane_claimable, nil, false, false

local function read_settings()
  if redis.call('EXISTS', base .. 'ring:stale', base .. 'gweight', base .. 'paused', base .. 'glimit') == 0 then
    any_paused, any_limit = false, false
    return
  end
  local found = redis.call('EXISTS', base .. 'ring:stale', base .. 'gweight', base .. 'gweight')
  has_stale, has_weights = found % 2 == 1, found >= 2
  skip_absent_settings()
  if not any_limit or redis.call('EXISTS', base .. 'lanes:rules') == 0 then return end
  -- Included inside this block so that a queue without rules avoids the cost of defining these functions.
  -- @include spend_lane_rate
  rated = { count_start = count_start, rest_if_spent = rest_if_spent }
  read_lane = function(group)
    local claimable = lane_claimable(group)
    return claimable, claimable > 0 and rate_of(group)
  end
end

-- Take up to `share` jobs from a lane. Returns whether it took any, and whether the lane is still open. Taking a job
-- lowers the lane's claimable count by at most one, so the count is read again only when it may have reached zero.
local function from_lane(group, claimable, share, rate)
  local before = taken
  while claimable > 0 and #stuck < 1000 do
    if rate and rated.rest_if_spent(group, rate) then return taken > before, false end
    if taken - before >= share or bytes_left <= 0 then break end
    if not activate_job(redis.call('ZPOPMIN', lane_of(group))[1], group) then
      no_flat = false
    elseif rate and not has_expired(taken) then
      rated.count_start(rate)
      spent_lane_rate = true
    end
    claimable = claimable > 1 and claimable - 1 or lane_claimable(group)
  end
  return taken > before, claimable > 0
end

-- from_lanes rotates the ring to the next lane that has work, and takes up to `share(group)` jobs from it. A lane with
-- a key of the wrong type is skipped, and its error is stored in `lane_error`. If no job is found, the ring keeps its
-- order, except that closed lanes are removed.
-- `drops_left` limits how many closed or stale ring entries one claim may remove. When it runs out, `more_lanes` is
-- set, and the remaining entries are left to the next claim. `lanes` is the length of the ring, which is read once and
-- then kept up to date.
local drops_left, lanes, weighted = 100, nil, nil

local function from_lanes(share)
  lanes = lanes or redis.call('LLEN', ring)
  for _ = 1, lanes do
    more_lanes = drops_left <= 0
    local group = not more_lanes and redis.call('LMOVE', ring, ring, 'LEFT', 'RIGHT')
    if not group then break end
    local readable, claimable, rate = pcall(read_lane, group)
    local open, dropped, cost = claimable ~= 0, false, 0
    if has_stale and readable then
      dropped, cost = stale_entries().drop(group, open)
      if cost > 0 then lanes = redis.call('LLEN', ring) end
    end
    drops_left = drops_left - math.max(cost, open and 0 or 1)
    if dropped then
      touched = true
    elseif readable then
      local found, still_open = from_lane(group, claimable, share(group), rate)
      if not still_open then
        lanes, touched = lanes - redis.call('LREM', ring, '-1', group), true
        if has_stale and lanes == 0 then redis.call('UNLINK', base .. 'ring:stale') end
      end
      if found and still_open and weighted then weighted.begin(group) end
      if found then return true end
      if rate then drops_left = drops_left - 1 end
    else
      lane_error = claimable
    end
  end
  return false
end

local function one() return 1 end

-- Claim up to `want` jobs, taking turns between the lanes and the flat jobs. Scripts are not rolled back, so if this
-- function fails midway, the jobs that it has already taken are still leased and returned.
local function serve_in_rotation(want, ring_length, default_weight)
  lanes = ring_length
  expect_jobs(math.min(want, lanes, 1000))
  local turn = tonumber(best_effort('GET', base .. 'turn') or nil) or 0
  read_settings()
  if has_weights or default_weight > 1 then
    -- Included inside this block so that a queue without weights avoids the cost of defining these functions.
    -- @include weighted_turns
    weighted = weighted_turns
  end
  while taken < want and bytes_left > 0 do
    if lanes == 0 then
      from_flat(want - taken)
      break
    end
    turn = math.min(turn, lanes)
    if weighted and weighted.continue(want - taken) then
      -- The previous lane has continued its weighted turn, so there is nothing more to do here.
    elseif turn > 0 and from_lanes(one) then
      turn = turn - 1
    else
      local before = taken
      if not no_flat then
        from_flat(math.min(default_weight, want - taken))
        no_flat, lanes = taken == before, redis.call('LLEN', ring)
      end
      if taken > before then
        turn = lanes
      elseif not from_lanes(one) then
        break
      end
    end
  end
  if only_broken_lanes() then return end
  if weighted then weighted.store() end
  if turn == 0 then
    redis.call('DEL', base .. 'turn')
  else
    redis.call('SET', base .. 'turn', turn)
  end
end
