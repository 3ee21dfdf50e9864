-- Call each(id, group, stalled, cancel) for up to `limit` expired leases, oldest first. Ids without a row are dropped
-- and count towards the limit. `each` ends or extends the lease, or returns false without writing. In that case, or
-- if its lane has a key of the wrong type, the job stays active; up to 1,000 such jobs are skipped.
-- @include now
-- @include read_row
-- @include check_types

local function each_lapsed_lease(limit, each)
  local passed, left, broken = 0, limit, {}
  while left > 0 and passed < 1000 do
    local ids = redis.call('ZRANGEBYSCORE', base .. 'active', '-inf', now, 'LIMIT', passed, math.min(left, 1000))
    if #ids == 0 then return end
    for _, id in ipairs(ids) do
      local row = read_row(id, 'state', 'group', 'stalled', 'cancel')
      local group = row and row[2]
      if group and broken[group] == nil then broken[group] = not pcall(check_lane_types, group) end
      if (group and broken[group]) or (row and each(id, group, row[3], row[4]) == false) then
        passed = passed + 1
      else
        left = left - 1
        if not row then redis.call('ZREM', base .. 'active', id) end
      end
    end
  end
end
