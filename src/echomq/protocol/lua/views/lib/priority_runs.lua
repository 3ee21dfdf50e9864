-- Return the first and last rank of each priority in a pending set, then the oldest id or '' (protocol §7). The set is
-- sorted by age only within each priority, so the oldest job is the first job of one of them. `size` is the size of the
-- set.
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
