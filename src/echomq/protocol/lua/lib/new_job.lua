-- The one place that creates a job's row (protocol §3, §5). `options` has values by name, or is nil. The row keeps those
-- that row_options returns. The caller has checked the id, and pushes the wakes.
-- @include read_row
local function row_options(options)
  if not options then return end
  local group, priority = options.group, options.priority
  if group and priority then return 'group', group, 'priority', priority end
  if group or priority then return group and 'group' or 'priority', group or priority end
end
-- For a job that is in no set, or that the caller adds to one.
local function new_row(id, payload, state, options)
  redis.call('HSET', row_of(id), 'state', state, 'attempts', '0', 'payload', payload, row_options(options))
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
  new_row(id, payload, due and 'scheduled' or 'pending', options)
  return claimable
end
