-- Make a parent pending or scheduled once its last child has ended. Its delay and expiry count from now (protocol §8).
-- To return an active job to its queue, see release.lua.
-- @include now
-- @include make_pending
-- @include wake

local function release_parent(id)
  local row = row_of(id)
  local state, priority, group, delay, at, expires_in, behind =
    unpack(redis.call('HMGET', row, 'state', 'priority', 'group', 'in', 'at', 'expires_in', 'behind'))
  if state ~= 'awaiting_children' then return end
  local due = math.min(math.max(now + (tonumber(delay or nil) or 0), tonumber(at or nil) or 0), 2 ^ 53 - 1)
  -- A parent with a lane is scheduled instead of made pending, because the caller may be in the middle of rotating the
  -- ring of lanes.
  local is_scheduled = due > now or group or behind
  redis.call('HSET', row, 'state', is_scheduled and 'scheduled' or 'pending', 'due_ms', string.format('%.0f', due))
  if is_scheduled then redis.call('ZADD', base .. 'schedule', due, id) else add_pending(id, nil, priority) end
  if expires_in then
    -- @include restart_expiry
    restart_expiry(id, due)
  end
  wake(1)
  -- Other clients do not remove parents from `flow:parents`, so each release checks two random entries and removes
  -- stale ones.
  local parents = base .. 'flow:parents'
  best_effort('ZREM', parents, id)
  for _, other in ipairs(best_effort('ZRANDMEMBER', parents, 2) or {}) do
    if best_effort('HGET', row_of(other), 'state') ~= 'awaiting_children' then redis.call('ZREM', parents, other) end
  end
end
