-- wake pushes n wakes for idle consumers, keeping at most 64 in the list (protocol §12.2), and returns how many it has
-- pushed, if any. wake_if_first pushes one if the member is now the earliest in its set. Wakes are hints: if the list
-- has the wrong type, nothing fails.
-- On a cluster, where KEYS has a guard key, a wake pushed to an empty list is also published, for workers that serve
-- many queues.
-- @include key_prefix
-- @include best_effort

local function wake(n)
  if n < 1 then return end
  local room = 64 - (best_effort('LLEN', base .. 'wake') or 64)
  if n > room then n = room end
  if n < 1 then return end
  local wakes = {}
  for i = 1, n do wakes[i] = '1' end
  redis.call('LPUSH', base .. 'wake', unpack(wakes))
  if room == 64 and KEYS.guard then best_effort('PUBLISH', base .. 'wake', '') end
  return n
end

local function wake_if_first(key, member)
  if redis.call('ZRANGE', key, 0, 0)[1] == member then wake(1) end
end
