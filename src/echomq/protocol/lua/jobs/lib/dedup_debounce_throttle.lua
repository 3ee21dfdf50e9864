-- Handle a send that has a deduplication key (protocol §7). The meaning of `span` depends on `way`: for keep and
-- replace it is the key's lifetime, for debounce the maximum wait, and for throttle and throttle_replace the throttle
-- window. A span of '0' means none.
-- @include dedup_key_holder
-- @include dedup_follower
-- @include make_pending
-- @include check_types
-- @include lane_wait

local function ms_text(ms) return string.format('%.0f', ms) end

-- Cap a debounced job's due time at its deadline. The first send that has a `max_wait` sets that deadline.
local function debounced(id, due, max_wait)
  if max_wait ~= '0' then redis.call('HSETNX', row_of(id), 'latest', ms_text(now + max_wait)) end
  return math.min(due, tonumber(redis.call('HGET', row_of(id), 'latest') or nil) or due)
end

-- `expires` counts from the due time, so when a throttle postpones a job, its expiry moves by the same amount.
local function expiring_later(payload, by)
  local digits = expiry_of(payload)
  return digits and expiring_at(payload, digits + by) or payload
end

-- Give a waiting job the new payload. A debounced job takes the new due time, a throttled job keeps the old one, and
-- any other job takes the earlier of the two.
local function update_waiting(id, payload, due, max_wait, throttled)
  local state, group, attempts, follower_due = unpack(read_row(id, 'state', 'group', 'attempts', 'due'))
  local pending = state == 'pending'
  check_lane_types(group)
  local awaited, wait_ends = lane_wait(group)
  local was = awaited == id and wait_ends
    or tonumber(follower_due or redis.call('ZSCORE', base .. 'schedule', id) or nil) or now
  replace_payload(id, throttled and expiring_later(payload, was - due) or payload)
  if follower_due then hold_expiry(id, payload, due) end
  -- A worker whose lease expired could still complete the job after running the old payload, so invalidate its token.
  if pending and attempts ~= '0' then best_effort('HINCRBY', row_of(id), 'attempts', 1) end
  due = throttled and was or max_wait and debounced(id, due, max_wait) or math.min(due, was)
  if awaited == id then return move_lane_wait(group, id, due) end
  if follower_due and not pending then
    redis.call('HSET', row_of(id), 'due', ms_text(due))
    redis.call('HDEL', row_of(id), 'passed')
    if hold_follower(id) then return end
  end
  if due > now then
    -- @include job_place
    if pending then leave_place(id, group, 'pending') end
    redis.call('HSET', row_of(id), 'state', 'scheduled', 'due_ms', ms_text(due))
    redis.call('ZADD', base .. 'schedule', due, id)
    wake_if_first(base .. 'schedule', id)
  elseif redis.call('ZREM', base .. 'schedule', id) == 1 then
    redis.call('HSET', row_of(id), 'due_ms', ms_text(now))
    wake(make_pending(id, group))
  end
end

-- If the send is merged into an existing job, return that job's id. Otherwise give the key to `id`, and return nil, the
-- new job's payload, its due time (nil for now), and the running job that it must wait for, if any.
local function take_dedup_key(id, payload, due, key, span, way)
  local name, replaces = base .. 'de:' .. key, way ~= 'keep' and way ~= 'throttle'
  local holder, state, window = dedup_key_holder(key)
  if holder and not replaces and (window or state ~= 'cancelling') then return holder end
  if way == 'throttle_replace' and not state then
    -- With throttle_replace, the previous job with this key may still be unfinished after its throttle window has
    -- ended. Treat that job as the key's holder. An independent second job could overtake it, and then the old
    -- arguments would run last.
    local last, last_state = dedup_key_holder(key, 'last:')
    if last then holder, state = last, last_state end
    if last and not window then redis.call('SET', name, last .. ':' .. span, 'PX', span) end
  end
  local running = state == 'active' or state == 'cancelling'
  if state and not running then
    update_waiting(holder, payload, due or now, way == 'debounce' and span, window)
    return holder
  end
  if window then
    local asked = due or now
    due = math.min(math.max(asked, now, redis.call('PEXPIRETIME', name)), 2 ^ 53 - 1)
    payload = expiring_later(payload, due - asked)
  elseif way == 'throttle' or way == 'throttle_replace' then
    window = span
  elseif way == 'debounce' then
    due, span = debounced(id, due or now, span), '0'
  end
  if window then
    redis.call('SET', name, id .. ':' .. window, 'PX', ms_text(math.max((due or now) - now, 0) + window))
  else
    redis.call('SET', name, id, unpack(span == '0' and {} or { 'PX', span }))
    redis.call('HSET', row_of(id), 'dedup', key)
  end
  if way == 'throttle_replace' then
    redis.call('SET', base .. 'last:' .. key, id)
    redis.call('HSET', row_of(id), 'dedup', key)
  end
  if due and way ~= 'keep' then redis.call('HSET', row_of(id), 'due_ms', ms_text(due)) end
  if running then return nil, payload, due or now, holder end
  return nil, payload, due
end
