-- The functions that create a job's row (protocol §3, §5). `options` is a table of values by name, or nil. The caller
-- has checked the id, and pushes the wakes.
-- @include read_row

-- Return the options to store in the row, as field, value ... A child also stores the link to its parent, and a parent
-- stores its delay, run-at time and expiry.
local function row_options(options, is_parent)
  -- @include kept_options
  if options.parent then KEPT = { 'parent', 'parent_policy', 'parent_queue', 'also', unpack(KEPT) } end
  if is_parent then KEPT = { 'in', 'at', 'expires_in', unpack(KEPT) } end
  local fields = {}
  for i = 1, #KEPT do
    local value = options[KEPT[i]]
    if value then fields[#fields + 1], fields[#fields + 2] = KEPT[i], value end
  end
  return fields
end

-- Create only the row; the caller adds the job to a set if it needs one. `fields` comes from row_options, or is nil.
local function new_row(id, payload, state, fields)
  if fields then return redis.call('HSET', row_of(id), 'state', state, 'attempts', '0', 'payload', payload, unpack(fields)) end
  redis.call('HSET', row_of(id), 'state', state, 'attempts', '0', 'payload', payload)
end

-- Create a pending job, or a job scheduled for `due`. Returns how many jobs became claimable. The set is written first,
-- so that no row is left behind if the set has the wrong type. For `before`, see add_pending.
local function new_job(id, payload, options, due, before)
  local claimable = 0
  if due then
    redis.call('ZADD', base .. 'schedule', due, id)
  else
    -- Included inside this block so that scheduling a job avoids the cost of defining the lane functions.
    -- @include make_pending
    claimable = add_pending(id, options and options.group, options and options.priority, before)
  end
  new_row(id, payload, due and 'scheduled' or 'pending', options and row_options(options))
  return claimable
end
