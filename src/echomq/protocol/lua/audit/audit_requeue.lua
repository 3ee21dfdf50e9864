#!lua flags=allow-oom
-- audit requeue: add each job that is in no set to the set that its state names (protocol §12.1). An active job gets an
-- expired lease, so that the sweep recovers it. A scheduled job is left out if its due time is unknown. Safe to repeat.
-- KEYS[1] -> any key of the queue
-- ARGV[1] -> delete `missing` if it has this value, or ''   then per job: its id, and the ms at which that was minted
-- returns how many jobs were added
-- @include now
-- @include job_place
-- @include make_pending
-- @include check_types
-- @include wake
check_types('pending', 'active', 'schedule', 'dead')

local function is_placed(id, group)
  return place_of(id, group) or redis.call('ZSCORE', base .. 'schedule', id) or redis.call('ZSCORE', base .. 'dead', id)
end

local function due_of(id, minted)
  local due, payload = unpack(read_row(id, 'due_ms', 'payload'))
  if due then return tonumber(due) end
  local read, envelope = pcall(cjson.decode, payload or '')
  if not read or type(envelope) ~= 'table' then return nil end
  if type(envelope.at_ms) == 'number' then return math.max(envelope.at_ms, 0) end
  -- A delay began when the server got the job, which was a moment after its id was minted. So add a second.
  return type(envelope.delay_ms) == 'number' and minted + envelope.delay_ms + 1000
end

-- Return a true value if the job was added. A job whose lane has a key of the wrong type is left out.
local function put_back(id, minted)
  local row = read_row(id, 'state', 'group', 'priority')
  local state, group, priority = unpack(row or {})
  if not row or not pcall(check_lane_types, group) or is_placed(id, group) then return false end
  if state == 'pending' then return add_pending(id, group, priority) end
  if state == 'active' then return redis.call('ZADD', base .. 'active', now, id) end
  if state == 'dead' then return redis.call('ZADD', base .. 'dead', 0, id) end
  local due = state == 'scheduled' and due_of(id, minted)
  return due and redis.call('ZADD', base .. 'schedule', string.format('%.0f', due), id)
end

local added = 0
for i = 2, #ARGV, 2 do
  if put_back(ARGV[i], tonumber(ARGV[i + 1])) then added = added + 1 end
end
if best_effort('GET', base .. 'missing') == ARGV[1] then redis.call('DEL', base .. 'missing') end
wake(added)
return added
