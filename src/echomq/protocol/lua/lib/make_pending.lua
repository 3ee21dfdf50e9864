-- The one way into `pending`, a lane or `flow:held` (protocol §5, §6). All jobs there have one score, so they go by id.
-- The caller pushes the wakes.
-- @include read_row
-- @include lane_counts
local SCORE = '0'
-- Add an id to its lane, or else to `pending`. Returns how many jobs became claimable. `before` is the lane's
-- lane_claimable, if the caller has it.
local function add_pending(id, group, before)
  if not group then return redis.call('ZADD', base .. 'pending', SCORE, id) end
  before = before or lane_claimable(group)
  redis.call('ZADD', lane_of(group), SCORE, id)
  return update_ring(group, before)
end
-- Add up to 1,000 ids to a set, beginning with ids[first]. For a lane, the caller updates the ring.
local function add_all_pending(set, ids, first)
  local members, n = {}, 0
  for i = first or 1, #ids do
    members[n + 1], members[n + 2] = SCORE, ids[i]
    n = n + 2
  end
  if n > 0 then redis.call('ZADD', set, unpack(members)) end
end
-- add_pending for up to 1,000 new ids. A lane without a limit that was open needs no second look.
local function add_many_pending(ids, group, before)
  add_all_pending(group and lane_of(group) or base .. 'pending', ids)
  if not group or (before > 0 and not any_limit) then return #ids end
  return update_ring(group, before)
end
-- add_pending for a job that had another state.
local function make_pending(id, group)
  redis.call('HSET', row_of(id), 'state', 'pending')
  return add_pending(id, group)
end
