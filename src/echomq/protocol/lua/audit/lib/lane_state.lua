-- An audit needs several calls to read a long ring or many active jobs, and workers change them in the meantime. So the
-- audit checks only the lanes whose state was the same before and after those calls (protocol §12.1).
-- @include lane_counts
-- @include read_row

-- Return a short hash that changes whenever a job of the lane starts or ends.
local function lane_state(group)
  local first = (best_effort('ZRANGE', lane_of(group), 0, 0) or {})[1]
  local row = first and read_row(first, 'attempts')
  local active = redis.call('HGET', base .. 'gactive', group)
  return string.sub(redis.sha1hex((first or '') .. ' ' .. (row and row[1] or '') .. ' ' .. (active or '')), 1, 12)
end
