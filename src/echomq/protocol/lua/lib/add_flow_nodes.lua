-- add_flow_nodes adds nodes as flow_arguments gives them, with the replies of flow_add.lua (protocol §8). With
-- `accepted` they are one part of a large flow, which can no longer be refused: leaves wait in `flow:held`, and a node
-- whose id another job has taken since the check counts as dead. A leaf with a lane or a time is never held.
-- @include id_is_taken
-- @include admit_job
-- @include tell_parent
-- @include flow_conflict
local function node_exists(id)
  return id_is_taken(id) or redis.call('EXISTS', row_of(id) .. ':dependencies') == 1
end
-- Whether a parent in this queue no longer needs the child.
local no_records = {}
local function settled(parent, id)
  if no_records[parent] then return false end
  local row = row_of(parent)
  if redis.call('EXISTS', row) == 0 then return true end
  if no_records[parent] == nil then
    no_records[parent] = redis.call('EXISTS', row .. ':processed', row .. ':failed', row .. ':unsuccessful') == 0
  end
  return counted(row, id) or redis.call('HEXISTS', row .. ':failed', id) == 1
end
-- Read the keys that count_at_once will write, up through the parents that this call will create.
local links = {}
local function check_count_types(id, parent, queue)
  local row = read_row(id, 'state')
  if not row then redis.call('GET', row_of(id) .. ':result') end
  if not row or row[1] == 'dead' then check_ancestor_types(id, { parent, row and 'fp' or 'id', queue ~= '' and queue }, links) end
end
-- Notify the parent of a child that ended before the parent was added, or that an interrupted add did not report.
local function count_at_once(id, parent, queue)
  local row = read_row(id, 'state', 'last_error')
  if not row then
    tell_parent_done(id, parent, queue ~= '' and queue, redis.call('GET', row_of(id) .. ':result') or '')
  elseif row[1] == 'dead' then
    tell_parent_dead(id, row[2] or '')
  end
end
local function held_by(holder, sharer)
  return redis.error_reply('EMQSTATE flow held by ' .. holder .. (sharer and ' ' .. sharer or ''))
end
local LEFT, THERE, NEW, TAKEN = 1, 2, 3, 4
local function add_flow_nodes(args, options, accepted)
  local waiting_parents, plan, fresh = {}, {}, {}
  for i = 1, #args, 5 do
    local id, parent, children = args[i], args[i + 2], tonumber(args[i + 4])
    local queue = string.sub(args[i + 3], 3)
    if parent ~= '' and queue == '' and not waiting_parents[parent] and settled(parent, id) then
      plan[i] = LEFT
    elseif node_exists(id) then
      if options[id] and options[id].once then return held_by(id) end
      local why = flow_conflict(id, parent, queue, children)
      if why and not accepted then return redis.error_reply('EMQSTATE flow add ' .. id .. ' ' .. why) end
      plan[i] = why and TAKEN or THERE
      if parent ~= '' then check_count_types(id, parent, queue) end
    else
      plan[i] = NEW
      if options[id] then
        local due, refused = due_of(options[id])
        if refused and not accepted then return refused end
        check_admission(options[id], due)
      end
      fresh[parent] = (fresh[parent] or 0) + 1
      if children > 0 then
        waiting_parents[id] = true
        links[id] = { parent ~= '' and parent, string.sub(args[i + 3], 1, 2), queue ~= '' and queue }
      end
    end
  end
  -- An existing parent was added together with its children here. If all of these are new, it waits for different ones.
  for i = 1, #args, 5 do
    local children = tonumber(args[i + 4])
    if plan[i] == THERE and children > 0 and fresh[args[i]] == children and not accepted then
      return redis.error_reply('EMQSTATE flow add ' .. args[i] .. ' has other children')
    end
  end
  local answers, leaves, priorities = {}, {}, {}
  for i = 1, #args, 5 do
    local id, payload, parent, children = args[i], args[i + 1], args[i + 2], tonumber(args[i + 4])
    local policy, queue = string.sub(args[i + 3], 1, 2), string.sub(args[i + 3], 3)
    local row = row_of(id)
    answers[#answers + 1] = plan[i] == NEW and 1 or 0
    if plan[i] == THERE and parent ~= '' then
      count_at_once(id, parent, queue)
    elseif plan[i] == TAKEN and parent ~= '' then
      if child_dead(parent, id, policy, 'another job took its id') then
        tell_parent_dead(parent, redis.call('HGET', row_of(parent), 'last_error'))
      end
    elseif plan[i] == NEW then
      local own = options[id] or {}
      local due = options[id] and due_of(own)
      if parent ~= '' then own.parent, own.parent_policy, own.parent_queue = parent, policy, queue ~= '' and queue end
      if children > 0 then
        -- Only the first node has a key, so nothing has been written if another job holds it.
        local holder, _, sharer = admit_job(id, payload, own, due, true)
        if holder ~= 1 then return held_by(holder, sharer) end
        redis.call('UNLINK', row .. ':processed', row .. ':failed', row .. ':unsuccessful')
        redis.call('SET', row .. ':dependencies', children)
        best_effort('ZADD', base .. 'flow:parents', 0, id)
      elseif due or own.group then
        admit_job(id, payload, own, due)
      else
        new_row(id, payload, 'pending', row_options(own))
        leaves[#leaves + 1], priorities[id] = id, own.priority
      end
    end
  end
  add_all_pending(base .. (accepted and 'flow:held' or 'pending'), leaves, 1, priorities)
  if not accepted then wake(#leaves) end
  return answers
end
