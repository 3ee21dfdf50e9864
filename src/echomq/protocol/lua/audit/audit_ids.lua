#!lua flags=no-writes
-- audit ids: check these ids against the invariants, atomically (protocol §12.1).
-- KEYS[1] -> any key of the queue
-- ARGV -> an id, the number of lanes that it was seen in, these lanes' groups; and so on
-- returns three lists: (id, violation) pairs; (id, number of outstanding children) for each waiting parent; and the
--   parent's id for each child that a parent in this queue still waits for. A set of the wrong type counts as empty;
--   audit_types.lua reports it.
-- @include collect_garbage
-- @include lane_counts
-- @include flow_conflict
collect_garbage(12)
local NAMES = { pending = 'pending', active = 'active', schedule = 'scheduled', dead = 'dead' }
local SUBKEY_TYPES = { dependencies = 'string', processed = 'hash', failed = 'hash', unsuccessful = 'hash' }
local out, waiting_parents, awaiting_parents = {}, {}, {}

-- Run a command and return its reply, or nil if the key has the wrong type.
local function read(...)
  local value = redis.pcall(...)
  if type(value) ~= 'table' or not value.err then return value end
  if string.find(value.err, 'WRONGTYPE', 1, true) ~= 1 then error(value.err) end
  return nil
end

local function recorded(parent, subkey, id) return read('HEXISTS', row_of(parent) .. ':' .. subkey, id) == 1 end

-- Whether the parent still waits for this child. A death that failed the parent does not end the wait (protocol §8).
local function awaited(id, parent)
  return not recorded(parent, 'processed', id) and not recorded(parent, 'unsuccessful', id)
end

-- Whether a parent has missed the death of its child `id`: the death should have made the parent dead too, but the
-- parent is still waiting and has no record of it. A parent that died and was then retried is also waiting, but it does
-- have the record, so it is not reported.
local function missed_death(id, parent)
  if not awaited(id, parent) or recorded(parent, 'failed', id) then return false end
  local row = read_row(parent, 'state')
  return row and row[1] == 'awaiting_children'
end

local function breach(id, text)
  out[#out + 1] = id
  out[#out + 1] = text
end

-- Return the sets that contain the id, and the job state that the last of them implies. If the id has a wrong score,
-- also return that score and the expected score.
local function found(id, groups, priority)
  local places, name, off, right = {}, nil, nil, nil
  local function look(set, place, state, scored)
    local score = read('ZSCORE', set, id)
    if not score then return end
    places[#places + 1], name = place, state
    local wanted = state == 'pending' and 0 - (tonumber(priority or nil) or 0) or 0
    if not scored and tonumber(score) ~= wanted then off, right = score, wanted end
  end
  for _, set in ipairs({ 'pending', 'active', 'schedule', 'dead' }) do
    look(base .. set, set, NAMES[set], set == 'active' or set == 'schedule')
  end
  for _, group in ipairs(groups) do look(lane_of(group), 'lane ' .. group, 'pending', false) end
  if #places == 0 then look(base .. 'flow:held', 'pending', 'pending', false) end
  return places, name, off, right
end

-- Whether a parent's subkeys have the right types. Reports a violation for each subkey of the wrong type.
local function parent_keys_readable(id)
  local types_ok = true
  for _, subkey in ipairs({ 'dependencies', 'processed', 'failed', 'unsuccessful' }) do
    local is = redis.call('TYPE', row_of(id) .. ':' .. subkey).ok
    if is ~= 'none' and is ~= SUBKEY_TYPES[subkey] then
      breach(id, 'wrong type: its :' .. subkey .. ' is a ' .. is .. ', not a ' .. SUBKEY_TYPES[subkey])
      types_ok = false
    end
  end
  return types_ok
end

-- Whether a job is still not due although the signal or the children that it waits for have arrived (protocol §15). The
-- result is false if the job's latest run was delayed or failed before it loaded the memo, because such a job is meant
-- to be due later.
local function has_missed_news(id, waits)
  local attempts, memo, child_news = unpack(read_row(id, 'attempts', 'memo', 'child_news'))
  if string.match(memo or '', '^%d+') ~= attempts then return false end
  local has_come = read('HEXISTS', row_of(id), 'm:' .. waits) == 1
  if string.sub(waits, 1, 7) == 'gather:' then has_come = child_news == '1' end
  -- @include now
  return has_come and (tonumber(read('ZSCORE', base .. 'schedule', id) or nil) or 0) > now
end

local i = 1
while i <= #ARGV do
  local id, groups, seen = ARGV[i], {}, {}
  local row = read_row(id, 'state', 'group', 'parent', 'parent_queue', 'parent_policy', 'priority', 'waits', 'reached')
  local state, group, parent, parent_queue, parent_policy, priority, waits, reached = unpack(row or {})
  local function note(lane)
    if not seen[lane] then groups[#groups + 1] = lane end
    seen[lane] = true
  end
  for n = i + 2, i + 1 + tonumber(ARGV[i + 1]) do note(ARGV[n]) end
  if group then note(group) end
  i = i + 2 + tonumber(ARGV[i + 1])
  local places, name, off, right = found(id, groups, priority)
  local where = table.concat(places, ', ')
  state = state or 'missing'
  if not row then
    local is = redis.call('TYPE', row_of(id)).ok
    if #places > 0 then
      breach(id, 'ghost: in ' .. where .. ' without a row')
    elseif is ~= 'none' then
      breach(id, 'wrong type: its row is a ' .. is .. ', not a hash')
    end
  elseif #places > 1 then
    breach(id, 'in several places: ' .. where)
  elseif #places == 0 then
    local readable = state ~= 'awaiting_children' or parent_keys_readable(id)
    local children = readable and tonumber(read('GET', row_of(id) .. ':dependencies') or nil) or 0
    if state ~= 'awaiting_children' then
      breach(id, 'stray: a row in no place, its state is ' .. state)
    elseif not readable then
      children = 0
    elseif children < 1 then
      breach(id, 'held, and waits for no child')
    end
    -- List a waiting parent, so that the caller can check its number of outstanding children. Skip this while a large
    -- flow is being built, because that flow's parents do not have all their children yet.
    if state == 'awaiting_children' and children > 0 and redis.call('EXISTS', base .. 'flow:adding') == 0 then
      waiting_parents[#waiting_parents + 1] = id
      waiting_parents[#waiting_parents + 1] = children
    end
  elseif state ~= name then
    breach(id, 'state ' .. state .. ' but in ' .. where)
  elseif where == 'pending' and group then
    breach(id, 'carries group ' .. group .. ' but lies in flat pending')
  elseif name == 'pending' and where ~= 'pending' and where ~= 'lane ' .. (group or '') then
    breach(id, 'carries ' .. (group and 'group ' .. group or 'no group') .. ' but lies in ' .. where)
  end
  local has_parent_here = parent and (parent_queue or THIS_QUEUE) == THIS_QUEUE
  if has_parent_here and awaited(id, parent) then awaiting_parents[#awaiting_parents + 1] = parent end
  -- Report a dead child whose parent was never notified. A parent in another queue is not checked, because the notice
  -- of the child's death may still be in the outbox.
  if where == 'dead' and parent and not parent_queue and parent_policy ~= 'id' and missed_death(id, parent) then
    breach(parent, 'held, and was never told that its child ' .. id .. ' is dead')
  end
  if waits and waits ~= reached then breach(id, 'waits for ' .. waits .. ', which it has not reached') end
  if waits and state == 'scheduled' and has_missed_news(id, waits) then
    breach(id, 'waits for ' .. waits .. ', which has come')
  end
  if row and off then breach(id, 'scores ' .. off .. ' in ' .. where .. ', not ' .. right) end
end
return { out, waiting_parents, awaiting_parents }
