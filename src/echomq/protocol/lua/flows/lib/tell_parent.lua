-- Notify a flow's parent that a child has ended (protocol §8). A parent in this queue is updated in the same step. A
-- parent in another queue, and any additional parents of the child, are notified through the outbox. Each child counts
-- once, and a notice for a parent that no longer exists is dropped.
-- @include read_row
-- @include now
-- @include make_pending
-- @include check_types
-- @include wake
-- @include publish_ended
-- @include owe_callback
-- @include dedup_key_free

-- Make a job dead without notifying its parent. The caller has removed it from its set. `has_callback` means that the
-- caller enqueues the on_dead callback itself. A cancellation gets no such callback.
local function mark_dead(id, reason, has_callback)
  local row = row_of(id)
  redis.call('ZADD', base .. 'dead', 0, id)
  redis.call('HSET', row, 'state', 'dead', 'last_error', reason, 'died_ms', string.format('%.0f', now))
  -- Included inside this block so that calls in which no job dies avoid the cost of defining the function.
  -- @include count_death
  local is_cancelled = count_death(id, reason)
  free_dedup_key(id, redis.call('HGET', row, 'dedup'))
  if not (has_callback or is_cancelled) then owe_callback(id, reason) end
  publish_ended({ id })
end

-- Return a parent's state, or nil if it is gone. A row without `:dependencies` is not a parent.
local function parent_state(parent)
  local row = read_row(parent, 'state', 'group', 'in', 'at', 'behind')
  local state, group, delay, due, behind = unpack(row or {})
  if group or delay or due or behind then check_types('schedule') end
  if row and redis.call('EXISTS', row_of(parent) .. ':dependencies') == 1 then return state or '' end
  return nil
end

-- Wake a job that is waiting in a gather. If the job is running, it sees `child_news` when it next suspends (protocol
-- §15).
local function tell_gatherer(parent)
  local row = redis.call('HMGET', row_of(parent), 'child_news', 'waits')
  if not row[1] then return end
  -- Included inside this block so that parents without a gather avoid the cost of defining the function.
  -- @include end_wait
  redis.call('HSET', row_of(parent), 'child_news', '1')
  if string.sub(row[2] or '', 1, 7) == 'gather:' then end_wait(parent) end
end

local function count_down(parent)
  local row = row_of(parent)
  local left = (tonumber(redis.call('GET', row .. ':dependencies') or nil) or 0) - 1
  -- `left` can be negative: if a job abandons a gather and starts another, the children of both gathers lower the same
  -- count. The job is then woken as usual, but the stored count stays at zero.
  if left <= 0 then tell_gatherer(parent) end
  if left < 0 then return end
  redis.call('SET', row .. ':dependencies', string.format('%.0f', left), 'KEEPTTL')
  if left == 0 then
    -- Included inside this block so that only the last child pays the cost of defining the function.
    -- @include release_parent
    release_parent(parent)
  end
end

-- Whether this child has already lowered the parent's count of outstanding children. A death that fails the parent does
-- not lower the count, so a reprocessed parent waits until the child ends again.
local function counted(row, child)
  return redis.call('HEXISTS', row .. ':processed', child) == 1
    or redis.call('HEXISTS', row .. ':unsuccessful', child) == 1
end

-- Return the parent's state if it has not yet counted this child as finished, or else nil. This also reads all the
-- parent's subkeys, so that a key of the wrong type fails the call before any write. A failure between recording the
-- child's outcome and lowering the parent's count would leave the parent waiting forever.
local function parent_awaiting(parent, child)
  local state = parent_state(parent)
  local row = row_of(parent)
  if not state or counted(row, child) then return nil end
  redis.call('GET', row .. ':dependencies')
  redis.call('HLEN', row .. ':failed')
  return state
end

-- Record a child's result, even if an earlier death of the child killed the parent.
local function child_done(parent, child, result)
  if not parent_awaiting(parent, child) then return end
  check_types('pending')
  local row = row_of(parent)
  redis.call('HDEL', row .. ':failed', child)
  redis.call('HSET', row .. ':processed', child, result)
  count_down(parent)
end

local ID_TAKEN = 'another job took its id'

-- Whether a child's death reason means that the child was deleted or never added. A notice has no other field that
-- shows this.
local function is_deletion(reason)
  return reason == 'removed' or reason == 'drained' or reason == 'purged' or reason == 'obliterated' or reason == ID_TAKEN
end

-- Record a child's death and return true if it killed the parent. If the child dies more than once, the first reason is
-- kept, unless a later death kills the parent again.
local function child_dead(parent, child, policy, reason)
  local row = row_of(parent)
  local state = parent_awaiting(parent, child)
  if not state then return false end
  check_types('pending', 'dead')
  if policy == 'id' then
    if redis.call('HEXISTS', row .. ':failed', child) == 1 then return false end
    redis.call('HSET', row .. ':unsuccessful', child, reason)
    count_down(parent)
    return false
  end
  if is_deletion(reason) then redis.call('HSET', row, 'deleted_child', child) end
  if state ~= 'awaiting_children' then
    redis.call('HSETNX', row .. ':failed', child, reason)
    tell_gatherer(parent)
    return false
  end
  redis.call('HSET', row .. ':failed', child, reason)
  best_effort('ZREM', base .. 'flow:parents', parent)
  mark_dead(parent, 'child ' .. child .. ' failed: ' .. reason)
  return true
end

-- Iterate over a job's additional parents, given its row's `also` field. Yields each parent's queue and id.
local function further_parents(also) return string.gmatch(also or '', '([^%z]+)%z([^%z]+)') end

-- Return what the parents of a shared child get. Each parent stores its own copy of the result, even on a full server.
-- So beyond 64 MiB in all, they get the marker of a result that was not kept (protocol §13). Only the result of a job
-- with an envelope can have that marker, so any other result is always copied.
local function shared_result(id, also, result)
  local copies = 1
  for _ in further_parents(also) do copies = copies + 1 end
  if #result * copies <= 64 * 1024 * 1024 then return result end
  if not name_in_envelope(redis.call('HGET', row_of(id), 'payload') or '') then return result end
  local marker = '!because it is %d bytes for each of %d jobs, and at most 64 MiB are allowed in all: '
    .. 'store it elsewhere and return its id'
  return string.format(marker, #result, copies)
end

-- Notify a job's parents that it has completed. Returns whether a notice was added to the outbox.
local function tell_parent_done(id, parent, queue, result)
  local function leave_notice(its_queue, its_id)
    redis.call('RPUSH', base .. 'flow:outbox', table.concat({ its_queue, its_id, id, result }, '\0'))
  end
  local also = redis.call('HGET', row_of(id), 'also')
  if also then
    redis.call('LLEN', base .. 'flow:outbox')
    result = shared_result(id, also, result)
  end
  if queue then leave_notice(queue, parent) else child_done(parent, id, result) end
  for its_queue, its_id in further_parents(also) do leave_notice(its_queue, its_id) end
  return queue or also
end

-- Read every key that a job's death would write, at every level of its flow, so that a key of the wrong type fails the
-- call before any write. `link` describes the job's parent, as {parent id, policy, parent's queue or false, the row's
-- `also` field}. Parents that this call has yet to create have no row to read, so `fresh` maps their ids to their
-- links.
local function check_ancestor_types(id, link, fresh)
  local seen = {}
  while link and link[1] do
    local parent, policy, parent_queue, also = unpack(link)
    if parent_queue or also then redis.call('LLEN', base .. 'flow:outbox') end
    if parent_queue then return end
    seen[id] = true
    local new = fresh and fresh[parent]
    local state = new and 'awaiting_children' or parent_awaiting(parent, id)
    if state then check_types('pending', 'dead') end
    if state ~= 'awaiting_children' or policy == 'id' or seen[parent] then return end
    id, link = parent, new or read_row(parent, 'parent', 'parent_policy', 'parent_queue', 'also')
  end
end

-- Run check_ancestor_types for a job that is about to die, and return whether the job has a parent.
local function check_parent_types(id)
  local link = read_row(id, 'parent', 'parent_policy', 'parent_queue', 'also')
  if not link or not link[1] then return false end
  check_ancestor_types(id, link)
  return true
end

-- Return the policy for a child's death: 'id' (ignore the death) or, by default, 'fp' (fail the parent).
local function policy_of(text) return text == 'id' and 'id' or 'fp' end

local function death_entry(id, queue, parent, policy, reason)
  return table.concat({ '', 'fail', queue, parent, id, policy, reason }, '\0')
end

local function leave_death(id, queue, parent, policy, reason)
  local entry = death_entry(id, queue, parent, policy_of(policy), reason)
  redis.call('RPUSH', base .. 'flow:outbox', entry)
  return entry
end

-- Propagate a job's death to its ancestors. Call before deleting the row. Returns the last outbox entry added, if any.
local function tell_parent_dead(id, reason)
  local entry
  while true do
    local link = read_row(id, 'parent', 'parent_policy', 'parent_queue', 'also')
    local parent, parent_policy, parent_queue, also = unpack(link or {})
    if not parent then return entry end
    local policy = policy_of(parent_policy)
    for queue, other in further_parents(also) do entry = leave_death(id, queue, other, policy, reason) end
    if parent_queue then return leave_death(id, parent_queue, parent, policy, reason) end
    if not child_dead(parent, id, policy, reason) then return entry end
    id, reason = parent, redis.call('HGET', row_of(parent), 'last_error')
  end
end
