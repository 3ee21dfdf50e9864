-- Removing an entry from the middle of a long ring would need a linear search. So when a lane closes outside its turn,
-- its entry stays until a claim reaches it. If the lane reopens before that, it gets a second entry at the end
-- (protocol §6). For each such lane, `ring:stale` holds the number of stale entries and the position of the newest
-- entry. Positions are offset by the field ':head', which counts the entries that have been removed from the head of
-- the ring.
-- This data is only a hint, because other clients change the ring without updating it. The functions are created on
-- first use.
-- @include key_prefix
-- @include best_effort
local SHORT_RING, stale_functions = 128, nil

local function stale_entries()
  if stale_functions then return stale_functions end
  local ring, notes, near, stale = base .. 'ring', base .. 'ring:stale', SHORT_RING / 2, {}
  function stale.head() return tonumber(best_effort('HGET', notes, ':head') or nil) or 0 end
  function stale.head_left()
    if redis.call('EXISTS', notes) == 1 then best_effort('HINCRBY', notes, ':head', 1) end
  end
  function stale.read(group)
    local count, newest = string.match(best_effort('HGET', notes, group) or '', '^(%d+) (%d+)$')
    return tonumber(count) or 0, tonumber(newest) or 0
  end
  function stale.write(group, count, newest)
    if count > 0 then return best_effort('HSET', notes, group, string.format('%.0f %.0f', count, newest)) end
    best_effort('HDEL', notes, group)
    if best_effort('HLEN', notes) == 1 then redis.call('HDEL', notes, ':head') end
  end
  -- Remove a closed lane's entry if it is near an end of the ring, or else note it as stale.
  function stale.close(group)
    if redis.call('LPOS', ring, group, 'RANK', -1, 'MAXLEN', near) then
      redis.call('LREM', ring, -1, group)
    elseif redis.call('LPOS', ring, group, 'MAXLEN', near) then
      redis.call('LREM', ring, 1, group)
      stale.head_left()
    else
      stale.write(group, stale.read(group) + 1, 0)
    end
  end
  -- Handle the ring entry that a claim has just rotated from the head to the end: remove it if it is stale. If the lane
  -- is open, the entry is removed only once the lane's newer entry has been found, so that the lane stays on the ring.
  -- Returns whether the entry was removed, and a measure of the work done, in which a simple removal is 1. The claim
  -- counts that work against its limit on removals.
  function stale.drop(group, open)
    stale.head_left()
    local count, newest = stale.read(group)
    if count == 0 then return false, 0 end
    redis.call('RPOP', ring)
    local at, cost = math.max(newest - stale.head(), 0), 1
    local spare = not open or redis.call('LINDEX', ring, at) == group
    if not spare then
      cost = 4
      for _, other in ipairs(redis.call('LRANGE', ring, math.max(at - near, 0), at + near)) do
        spare = spare or other == group
      end
    end
    stale.write(group, spare and count - 1 or 0, newest)
    if spare then return true, cost end
    redis.call('LREM', ring, 0, group)
    return false, cost + redis.call('RPUSH', ring, group) / 500
  end
  stale_functions = stale
  return stale
end
