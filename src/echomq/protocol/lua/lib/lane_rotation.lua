-- Who is served next: lanes take turns with each other and with flat jobs, those without a lane (protocol §6, §12.3).
-- With L lanes on the ring, the flat set counts as one more, so nobody waits for more than L other claims. The `turn`
-- key counts the lane claims left before the next flat one.
-- @include activate_job
-- @include claim_flat
-- @include lane_counts
local ring = base .. 'ring'
-- Whether `pending` was found empty. Only a job that dies here can fill it again, by releasing a parent.
local no_flat = false
-- Take up to `share` jobs from a lane. Returns whether it took any, and whether the lane is still open. A job lowers
-- lane_claimable by one at most, so the lane is only read again when it may have closed.
local function from_lane(group, claimable, share)
  local before = taken
  while taken - before < share and claimable > 0 and #stuck < 1000 do
    if not activate_job(redis.call('ZPOPMIN', lane_of(group))[1], group) then no_flat = false end
    claimable = claimable > 1 and claimable - 1 or lane_claimable(group)
  end
  return taken > before, claimable > 0
end
-- Rotate the ring to the next lane that has work and take up to `share(group)` jobs from it. A lane with a key of the
-- wrong type is skipped and noted in `lane_error`. If nothing is found, the ring keeps its order, minus closed lanes.
-- A claim drops a limited number of entries, then sets `more_lanes` and leaves the rest to the next claim.
-- `lanes` is the length of the ring, which is read once and then kept true.
local drops_left, has_stale, lanes = 100, nil, nil
local function from_lanes(share)
  lanes = lanes or redis.call('LLEN', ring)
  if has_stale == nil then
    has_stale = redis.call('EXISTS', base .. 'ring:stale') == 1
    skip_absent_settings()
  end
  for _ = 1, lanes do
    more_lanes = drops_left <= 0
    local group = not more_lanes and redis.call('LMOVE', ring, ring, 'LEFT', 'RIGHT')
    if not group then break end
    local readable, claimable = pcall(lane_claimable, group)
    local open, dropped, cost = claimable ~= 0, false, 0
    if has_stale and readable then
      dropped, cost = stale_entries().drop(group, open)
      if cost > 0 then lanes = redis.call('LLEN', ring) end
    end
    drops_left = drops_left - math.max(cost, open and 0 or 1)
    if dropped then
      touched = true
    elseif readable then
      local found, still_open = from_lane(group, claimable, share(group))
      if not still_open then
        lanes, touched = lanes - redis.call('LREM', ring, '-1', group), true
        if has_stale and lanes == 0 then redis.call('UNLINK', base .. 'ring:stale') end
      end
      if found then return true end
    else
      lane_error = claimable
    end
  end
  return false
end
local function one() return 1 end
-- Scripts are not rolled back, so jobs taken before a failure are still leased and returned.
local function serve_in_rotation(want, ring_length)
  lanes = ring_length
  expect_jobs(math.min(want, lanes, 1000))
  local turn = tonumber(best_effort('GET', base .. 'turn') or nil) or 0
  while taken < want do
    if lanes == 0 then
      from_flat(want - taken)
      break
    end
    turn = math.min(turn, lanes)
    if turn > 0 and from_lanes(one) then
      turn = turn - 1
    else
      local before = taken
      if not no_flat then
        from_flat(1)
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
  if turn == 0 then
    redis.call('DEL', base .. 'turn')
  else
    redis.call('SET', base .. 'turn', turn)
  end
end
