-- The functions that add a job to `pending`, a lane or `flow:held` (protocol §5, §6). A job's score is its negated
-- priority, so jobs sort by priority and then by id. The caller pushes the wakes.
-- @include read_row
-- @include lane_counts

-- Convert a priority to a score, or a score to a priority. A missing or invalid value counts as 0.
local function negated(text)
  if type(text) ~= 'string' then return '0' end
  local sign, digits = string.match(text, '^(%-?)([1-9]%d?%d?)$')
  return not digits and '0' or sign == '' and '-' .. digits or digits
end

-- Add a job's id to its lane, or to `pending` if it has no lane. Returns how many jobs became claimable. `before` is
-- the lane's number of claimable jobs before this call; pass it if known, to avoid computing it again.
local function add_pending(id, group, priority, before)
  local score = priority and negated(priority) or '0'
  if not group then return redis.call('ZADD', base .. 'pending', score, id) end
  before = before or lane_claimable(group)
  redis.call('ZADD', lane_of(group), score, id)
  return update_ring(group, before)
end

-- Add up to 1,000 ids to a set, beginning with ids[first]. For a lane, the caller updates the ring. `priorities` maps
-- ids to their non-zero priorities; if it is nil, the priorities are read from the rows.
local function add_all_pending(set, ids, first, priorities)
  local members, n = {}, 0
  for i = first or 1, #ids do
    local id, priority = ids[i], nil
    if priorities then priority = priorities[id] else priority = redis.pcall('HGET', row_of(id), 'priority') end
    members[n + 1], members[n + 2] = priority and negated(priority) or '0', id
    n = n + 2
  end
  if n > 0 then redis.call('ZADD', set, unpack(members)) end
end

-- Like add_pending, for up to 1,000 new jobs at once. If their lane already had claimable jobs and no lane has a limit,
-- the lane is already on the ring and all the new jobs are claimable, so the ring is not updated.
local function add_many_pending(ids, group, priorities, before)
  add_all_pending(group and lane_of(group) or base .. 'pending', ids, 1, priorities)
  if not group or (before > 0 and not any_limit) then return #ids end
  return update_ring(group, before)
end

-- Like add_pending, for an existing job in another state. If `priority` is nil it is read from the row; false means
-- none.
local function make_pending(id, group, priority)
  if priority == nil then priority = redis.call('HGET', row_of(id), 'priority') end
  redis.call('HSET', row_of(id), 'state', 'pending')
  return add_pending(id, group, priority)
end
