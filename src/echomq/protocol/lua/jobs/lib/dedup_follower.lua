-- A follower is a job that was sent while the holder of its deduplication key was running, and that runs after the
-- holder ends (protocol §7). It waits in `schedule` with the fields `behind` (the running job) and `due` (its own due
-- time), and the running job's row names it in `follower`. free_dedup_key releases the follower when the holder ends.
-- Other clients do not release followers, so the follower's score is a time at which to check on the holder again.
-- @include read_row
-- @include dedup_follower_time
-- @include restart_expiry

-- Store the time from `due` to the payload's expiry, because a follower's expiry counts from when it is released.
local function hold_expiry(id, payload, due)
  local expiry = expiry_of(payload)
  if expiry then redis.call('HSET', row_of(id), 'expires_in', string.format('%.0f', expiry - due)) end
end

-- Give a waiting job new arguments. If the job has failed before, reset its failure count and its debounce deadline.
local function replace_payload(id, payload)
  redis.call('HSET', row_of(id), 'payload', payload)
  if redis.call('HDEL', row_of(id), 'failures') == 1 then redis.call('HDEL', row_of(id), 'latest') end
end

-- If this job is a follower whose predecessor (the job that it must run after) has not ended, keep it waiting and
-- return true.
-- If the predecessor is waiting for a retry, it gets the follower's arguments and the earlier of the two due times, so
-- that old arguments that keep failing do not hold up the new ones. A predecessor keeps its own arguments if it is a
-- flow's parent, or has recorded a step or wait (protocol §15).
local function hold_follower(id)
  local own = read_row(id, 'behind', 'due')
  if not own or not own[1] then return false end
  local before, due = own[1], tonumber(own[2] or nil) or now
  local row = read_row(before, 'state', 'dedup', 'reached', 'group')
  local state, key, reached, group = unpack(row or {})
  if not row or state == 'dead' then
    redis.call('HDEL', row_of(id), 'behind', 'due', 'passed')
    restart_expiry(id, math.max(due, now))
    return false
  end
  -- Included inside this block so that jobs that are not followers avoid the cost of defining these functions.
  -- @include lane_wait
  local awaited, wait_ends = lane_wait(group)
  local waits = state == 'scheduled' or awaited == before
  local takes_over = waits and not reached and redis.call('EXISTS', row_of(before) .. ':dependencies') == 0
  -- Copy the follower's arguments to the job that it waits for, whose retry will then use them. The field `passed`
  -- ensures that this happens only once per send. Equal arguments count as new too, because they may refer to data that
  -- has changed.
  if takes_over and redis.call('HEXISTS', row_of(id), 'payload') == 1 and redis.call('HSETNX', row_of(id), 'passed', '1') == 1 then
    restart_expiry(id, math.max(due, now))
    replace_payload(before, redis.call('HGET', row_of(id), 'payload'))
    redis.call('ZADD', base .. 'schedule', 'XX', 'LT', math.max(due, now), before)
    wake_if_first(base .. 'schedule', before)
    if awaited == before then move_lane_wait(group, before, math.min(due, wait_ends)) end
  end
  local busy_until = best_effort('ZSCORE', base .. (state == 'active' and 'active' or 'schedule'), before)
  set_follower_time(id, key, math.max(due, tonumber(busy_until or nil) or 0, now + 5000))
  return true
end

-- Make a scheduled job follow the running job `before`.
local function follow(id, before, key, payload, due)
  hold_expiry(id, payload, due)
  redis.call('HSET', row_of(id), 'behind', before, 'due', string.format('%.0f', due))
  redis.call('HSET', row_of(before), 'follower', id, 'dedup', key)
  hold_follower(id)
end
