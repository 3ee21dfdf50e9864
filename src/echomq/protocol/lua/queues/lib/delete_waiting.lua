-- Delete up to `limit` waiting jobs from the head of a set and return how many (protocol §7, §8), including parents
-- released into the set meanwhile. Skips up to 1,000 jobs whose parent has a key of the wrong type.
-- @include delete_job

local function delete_waiting(set, limit)
  local gone, passed, stays, released = 0, 0, {}, false
  while gone < limit and passed < 1000 do
    local ids = redis.call('ZRANGE', set, passed, passed + math.min(limit - gone, 1000) - 1)
    if #ids == 0 and not released then break end
    -- At the end of the set, start over if a deleted job had a parent. The deletion may have released that parent into
    -- this set, at a position before the skipped jobs, which the loop has already passed.
    if #ids == 0 then passed, released = 0, false end
    local out = {}
    for _, id in ipairs(ids) do
      local types_ok, has_parent = true, nil
      if not stays[id] then types_ok, has_parent = pcall(check_parent_types, id) end
      if stays[id] or not types_ok then
        stays[id], passed = true, passed + 1
      else
        delete_job(id, has_parent and 'drained')
        out[#out + 1] = id
        released = released or has_parent
      end
    end
    if #out > 0 then redis.call('ZREM', set, unpack(out)) end
    gone = gone + #out
  end
  return gone
end
