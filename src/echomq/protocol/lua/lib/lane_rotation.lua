-- Who is served next: lanes take turns with each other and with flat jobs, those without a lane (protocol §6, §12.3).
-- With L lanes on the ring, the flat set counts as one more, so nobody waits for more than L other claims. The `turn`
-- key counts the lane claims left before the next flat one.
-- @include activate_job
local pending = base .. 'pending'
-- Activate the first job of an open lane; return false if it has none.
local function claim_lane_head(group)
  while #stuck < 1000 and lane_open(group) do
    if activate_job(redis.call('ZPOPMIN', lane_of(group))[1], group) then return true end
  end
  return false
end
-- Rotate the ring to the next lane that has work and take up to `share(group)` jobs from it. A lane with a key of the
-- wrong type is skipped and noted in `lane_error`. If nothing is found, the ring keeps its order, minus closed lanes.
-- A claim drops a limited number of entries, then sets `more_lanes` and leaves the rest to the next claim.
local drops_left, has_stale, more_lanes = 100, nil, false
local function from_lanes(share)
  if has_stale == nil then has_stale = redis.call('EXISTS', base .. 'ring:stale') == 1 end
  for _ = 1, redis.call('LLEN', base .. 'ring') do
    more_lanes = drops_left <= 0
    local group = not more_lanes and redis.call('LMOVE', base .. 'ring', base .. 'ring', 'LEFT', 'RIGHT')
    if not group then break end
    local readable, open = pcall(lane_open, group)
    local dropped, cost = false, 0
    if has_stale and readable then dropped, cost = stale_entries().drop(group, open) end
    drops_left = drops_left - math.max(cost, open and 0 or 1)
    if dropped then
      touched = true
    elseif readable then
      local left, found = share(group), false
      while left > 0 and claim_lane_head(group) do
        left, found = left - 1, true
      end
      if not lane_open(group) then
        redis.call('LREM', base .. 'ring', -1, group)
        touched = true
        if has_stale and redis.call('EXISTS', base .. 'ring') == 0 then redis.call('UNLINK', base .. 'ring:stale') end
      end
      if found then return true end
    else
      lane_error = open
    end
  end
  return false
end
-- The ids that from_flat last removed from the set, and how many of them it has handled.
local popped, at = {}, 0
local function from_flat(limit)
  while limit > 0 and #stuck < 1000 do
    local ids = redis.call('ZRANGE', pending, 0, math.min(limit, 1000) - 1)
    if #ids == 0 then return end
    redis.call('ZREMRANGEBYRANK', pending, 0, #ids - 1)
    local behind = #ids > 1 and redis.call('ZCARD', pending)
    popped = ids
    for i = 1, #ids do
      at = i
      if activate_job(ids[i]) then
        limit = limit - 1
      elseif behind and redis.call('ZCARD', pending) > behind then
        -- This job's death released a parent, which may sort before the remaining ids.
        rare_paths().add_all_pending(pending, ids, i + 1)
        popped = {}
        break
      end
    end
  end
end
local function one() return 1 end
-- Scripts are not rolled back, so jobs taken before a failure are still leased and returned.
local function serve_in_rotation(want)
  local turn
  while taken < want do
    local before, lanes = taken, redis.call('LLEN', base .. 'ring')
    if lanes == 0 then
      from_flat(want - taken)
      break
    end
    turn = math.min(turn or tonumber(best_effort('GET', base .. 'turn') or nil) or 0, lanes)
    if turn > 0 and from_lanes(one) then
      turn = turn - 1
    else
      from_flat(1)
      if taken > before then
        turn = redis.call('LLEN', base .. 'ring')
      elseif not from_lanes(one) then
        break
      end
    end
  end
  if not turn or only_broken_lanes() then return end
  if turn == 0 then
    redis.call('DEL', base .. 'turn')
  else
    redis.call('SET', base .. 'turn', turn)
  end
end
