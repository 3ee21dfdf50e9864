-- flow_conflict returns why the existing job with a node's id conflicts with that node, or nil (protocol §8): the job
-- would never notify this parent, is not a parent, or has a different number of children.
-- `parent` is '' for a root; `queue` is '' for a parent in this queue.
-- @include read_row
local THIS_QUEUE = string.sub(base, 6, -3)

-- Whether an id is in use: it has a row, a stored result or the subkeys of a finished parent.
local function node_exists(id)
  local row = row_of(id)
  return redis.call('EXISTS', row, row .. ':result', row .. ':dependencies') > 0
end

-- Whether a row's `parent` and `parent_queue` fields name this parent.
local function is_same_parent(stored_parent, stored_queue, parent, queue)
  return stored_parent == parent and (stored_queue or THIS_QUEUE) == (queue == '' and THIS_QUEUE or queue)
end

local function flow_conflict(id, parent, queue, children)
  local row = row_of(id)
  if redis.call('EXISTS', row) == 0 then return nil end
  local link = read_row(id, 'parent', 'parent_queue')
  local belongs = link and (parent == '' or is_same_parent(link[1], link[2], parent, queue))
  if not belongs then return 'not of this flow' end
  if children < 1 then return nil end
  local parent_keys = redis.call('EXISTS', row .. ':dependencies', row .. ':processed', row .. ':failed', row .. ':unsuccessful')
  if parent_keys == 0 then return 'not a parent' end
  local left = tonumber(redis.call('GET', row .. ':dependencies') or nil)
  local counted = redis.call('HLEN', row .. ':processed') + redis.call('HLEN', row .. ':unsuccessful')
  if left and left + counted ~= children then return 'has other children' end
end
