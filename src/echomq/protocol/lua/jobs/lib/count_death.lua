-- Count a job's death, and either count it as a cancellation or list it among the recent failures (protocol §2). A
-- parent that dies of a cancelled child counts as cancelled. Returns true for a cancellation. A withdrawn job is also
-- listed for the default retention (protocol §7).
-- @include now
-- @include key_prefix
-- @include best_effort
-- @include trim_hint
-- @include withdrawal

local function count_death(id, reason)
  best_effort('HINCRBY', base .. 'metrics:failed', 'count', 1)
  local withdrawn_as = withdrawal(reason)
  if withdrawn_as then best_effort('ZADD', base .. 'withdrawn', now, id) end
  local died, most, keep_ms = base .. 'metrics:died', 10000, 300000
  if withdrawn_as == 'cancelled' then
    best_effort('HINCRBY', base .. 'metrics:failed', 'cancelled', 1)
    return true
  elseif best_effort('ZADD', died, now, id) then
    trim_hint('died', most)
    redis.call('PEXPIRE', died, keep_ms)
  end
end
