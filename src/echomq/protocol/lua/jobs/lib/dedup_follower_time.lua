-- Reschedule a follower, a job that waits for an earlier job with the same deduplication key (protocol §7). At the time
-- `at`, `promote` checks whether the follower may run. If the follower holds a throttle key, the key's expiry moves
-- too, so that the throttle window starts at `at`.
-- @include now
-- @include key_prefix
-- @include best_effort
-- @include wake

local function set_follower_time(id, key, at)
  if best_effort('ZADD', base .. 'schedule', 'XX', at, id) then wake_if_first(base .. 'schedule', id) end
  best_effort('HSET', base .. 'job:' .. id, 'due_ms', string.format('%.0f', at))
  local holder, window = string.match(key and best_effort('GET', base .. 'de:' .. key) or '', '^(%w+):(%d+)$')
  if holder == id then best_effort('PEXPIRE', base .. 'de:' .. key, string.format('%.0f', at - now + window)) end
end
