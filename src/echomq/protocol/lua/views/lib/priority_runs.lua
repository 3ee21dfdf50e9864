-- A pending set is in order of age only within one priority, so its oldest job is the first of some priority (protocol §7).
-- Return the first and last rank of each priority, then the oldest id or ''. `size` is the set's.
local function priority_runs(key, size)
  local runs, first, oldest = {}, 0, ''
  while first < size and #runs < 201 do
    local head = redis.call('ZRANGE', key, first, first, 'WITHSCORES')
    local id, following = head[1], first + 1 == size and size or redis.call('ZCOUNT', key, '-inf', head[2])
    runs[#runs + 1], first = { first, following - 1 }, following
    -- Lua's own comparison follows the server's locale; the order of ids does not.
    local at = 1
    while at < #oldest and string.byte(id, at) == string.byte(oldest, at) do at = at + 1 end
    if (string.byte(id, at) or -1) < (string.byte(oldest, at) or 256) then oldest = id end
  end
  return runs, oldest
end
