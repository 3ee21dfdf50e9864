-- The one place that creates a job's row (protocol §3, §5). `options` has values by name, or is nil. The caller has
-- checked the id, and pushes the wakes.
-- @include read_row

-- Return field, value ... of the options that the row keeps. A child keeps its link, and a parent its times.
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

-- For a job that is in no set, or that the caller adds to one. `fields` is from row_options, or nil.
local function new_row(id, payload, state, fields)
  if fields then return redis.call('HSET', row_of(id), 'state', state, 'attempts', '0', 'payload', payload, unpack(fields)) end
  redis.call('HSET', row_of(id), 'state', state, 'attempts', '0', 'payload', payload)
end

-- A pending job, or one scheduled for `due`. Returns how many jobs became claimable. The set comes first, so that one
-- of the wrong type leaves no row. For `before`, see add_pending.
local function new_job(id, payload, options, due, before)
  local claimable = 0
  if due then
    redis.call('ZADD', base .. 'schedule', due, id)
  else
    -- Included here so that scheduling a job does not create the functions of lanes.
    -- @include make_pending
    claimable = add_pending(id, options and options.group, options and options.priority, before)
  end
  new_row(id, payload, due and 'scheduled' or 'pending', options and row_options(options))
  return claimable
end
