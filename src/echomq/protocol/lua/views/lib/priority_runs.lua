-- Split a pending set into ranges of jobs with the same priority, and return the first and last rank of each range
-- (protocol §7). The second return value is the oldest job's id, or ''. The set is sorted by age only within each
-- range, so the oldest job is found by comparing the first jobs of all ranges. `size` is the size of the set.
-- @include sorts_before

local function priority_runs(key, size)
  local runs, first, oldest = {}, 0, ''
  while first < size and #runs < 201 do
    local head = redis.call('ZRANGE', key, first, first, 'WITHSCORES')
    local id, following = head[1], first + 1 == size and size or redis.call('ZCOUNT', key, '-inf', head[2])
    runs[#runs + 1], first = { first, following - 1 }, following
    if oldest == '' or sorts_before(id, oldest) then oldest = id end
  end
  return runs, oldest
end
