-- The current window of a queue's rate limit (protocol §7). `limiter` counts its starts and expires at its end. A full
-- server with a volatile-* policy evicts that key, so the field `window` of `meta` has a copy.
-- @include now
-- @include key_prefix
-- @include best_effort

-- Return how many jobs have started in the window and when it ends, or 0 and false if none is open.
local function read_window()
  local spent, ends = redis.call('GET', base .. 'limiter'), nil
  if spent then
    spent, ends = string.match(spent, '^%d+$'), redis.call('PEXPIRETIME', base .. 'limiter')
  else
    spent, ends = string.match(redis.call('HGET', base .. 'meta', 'window') or '', '^(%d+) (%d+)$')
    local period = ends and tonumber(redis.call('HGET', base .. 'meta', 'period_ms') or nil)
    -- Another client may have shortened the period, and knows nothing of the copy.
    if not (period and tonumber(ends) <= now + period) then return 0, false end
  end
  if not spent or tonumber(ends) < now then return 0, false end
  return tonumber(spent), tonumber(ends)
end

local function write_window(spent, ends)
  if spent < 1 then
    redis.call('DEL', base .. 'limiter')
    return redis.call('HDEL', base .. 'meta', 'window')
  end
  spent, ends = string.format('%.0f', spent), string.format('%.0f', ends)
  best_effort('SET', base .. 'limiter', spent, 'PXAT', ends)
  redis.call('HSET', base .. 'meta', 'window', spent .. ' ' .. ends)
end
