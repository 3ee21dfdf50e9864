-- Split a pending set into ranges of jobs with the same priority, and return the first and last rank of each range
-- (protocol §7). The second return value is the oldest job's id, or ''. The set is sorted by age only within each
-- range, so the oldest job is found by comparing the first jobs of all ranges. `size` is the size of the set.
local function priority_runs(key, size)
  local runs, first, oldest = {}, 0, ''
  while first < size and #runs < 201 do
    local head = redis.call('ZRANGE', key, first, first, 'WITHSCORES')
    local id, following = head[1], first + 1 == size and size or redis.call('ZCOUNT', key, '-inf', head[2])
    runs[#runs + 1], first = { first, following - 1 }, following
    -- Compare byte by byte, because Lua's string comparison depends on the server's locale.
    local at = 1
    while at < #oldest and string.byte(id, at) == string.byte(oldest, at) do at = at + 1 end
    if (string.byte(id, at) or -1) < (string.byte(oldest, at) or 256) then oldest = id end
  end
  return runs, oldest
end
