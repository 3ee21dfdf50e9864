-- Count a job's death, and either count it as a cancellation or list it among the recent failures (protocol §2). A
-- parent that dies of a cancelled child counts as cancelled. Returns true for a cancellation.
-- @include now
-- @include key_prefix
-- @include best_effort
-- @include trim_hint

local function count_death(id, reason)
  best_effort('HINCRBY', base .. 'metrics:failed', 'count', 1)
  local cause_at, next_at = 1, 1
  while next_at do
    cause_at = next_at
    next_at = string.match(reason, '^child JOB%w+ failed: ()', cause_at)
      or string.match(reason, '^discarded: ()child JOB', cause_at)
  end
  local died, most, keep_ms = base .. 'metrics:died', 10000, 300000
  if string.match(reason, '^cancelled', cause_at) then
    best_effort('HINCRBY', base .. 'metrics:failed', 'cancelled', 1)
    return true
  elseif best_effort('ZADD', died, now, id) then
    trim_hint('died', most)
    redis.call('PEXPIRE', died, keep_ms)
  end
end
