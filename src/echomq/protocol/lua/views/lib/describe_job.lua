-- Read the fields of a job that a listing shows (protocol §7).
-- @include job_place
-- @include kept_options
-- @include lane_wait

-- Return a job's state, and a time or ''. The time is the lease deadline of an active job, or the due time of a
-- scheduled job. A pending job has a time only while its ordered lane waits for it: the end of that wait.
local function state_of(id, group, stored)
  local at = redis.call('ZSCORE', base .. 'active', id)
  if at then return 'active', at end
  at = redis.call('ZSCORE', base .. 'schedule', id)
  if at then return 'scheduled', at end
  if place_of(id, group) then
    local awaited, ends = lane_wait(group)
    return 'pending', awaited == id and ends > now and string.format('%.0f', ends) or ''
  end
  if redis.call('ZSCORE', base .. 'dead', id) then return 'dead', '' end
  return stored == 'awaiting_children' and stored or 'unknown', ''
end

local LISTED = {
  'state', 'group', 'payload', 'last_error', 'attempts', 'failures', 'stalled', 'died_ms', 'cancel', 'parent',
  'parent_queue', 'dedup', 'progress', 'progress_number', 'behind', 'started', 'own_id', 'waits', 'finished_ms', 'lane',
  'hours', 'declined',
}
local FIRST_OPTION = #LISTED + 1
for _, name in ipairs({ 'lane_rule', 'in', 'at', 'expires_in', unpack(KEPT) }) do LISTED[#LISTED + 1] = name end

-- Return the options that a row or an `:info` keeps, as one JSON object; or nil. `row` has the values of LISTED.
local function options_in(row)
  local options
  for n = FIRST_OPTION, #LISTED do
    if row[n] then
      options = options or {}
      options[LISTED[n]] = row[n]
    end
  end
  return options and cjson.encode(options)
end

-- Return a list that describes one job: id, state, the time from state_of, payload size, then field, value ... for the
-- LISTED fields that the row has, and for `options`. The second return value is the approximate number of bytes read.
-- The error is truncated at `error_cap` bytes, and other values at `cap`. If the payload is truncated, its last bytes
-- are added as `payload_end`, because a schedule's run stores its scheduled time there.
-- If `completed` is set, the job is read from its `:info` copy, and the list also has `result` and `result_bytes`. A
-- completed job whose result is gone is reported as absent.
local function describe_job(id, cap, error_cap, completed)
  local row = read_row(completed and id .. ':info' or id, unpack(LISTED))
  local result = completed and row_of(id) .. ':result'
  local size = row and result and redis.call('STRLEN', result)
  if not row or (size == 0 and redis.call('EXISTS', result) == 0) then return { id, 'absent', '', 0 }, 0 end
  local stored_state, group, payload, last_error = unpack(row) -- the first four of LISTED
  local state, at, payload_size = 'completed', '', #(payload or '')
  if not completed then state, at = state_of(id, group, stored_state) end
  local job = { id, state, at, payload_size }
  for n = 2, FIRST_OPTION - 1 do
    local most = LISTED[n] == 'last_error' and error_cap or cap
    if row[n] then job[#job + 1], job[#job + 2] = LISTED[n], string.sub(row[n], 1, most) end
  end
  if payload_size > tonumber(cap) then job[#job + 1], job[#job + 2] = 'payload_end', string.sub(payload, -96) end
  local options = options_in(row)
  if options then job[#job + 1], job[#job + 2] = 'options', options end
  if completed and size > 0 then
    job[#job + 1], job[#job + 2] = 'result', redis.call('GETRANGE', result, 0, cap - 1)
    job[#job + 1], job[#job + 2] = 'result_bytes', tostring(size)
  end
  return job, payload_size + math.min(#(last_error or ''), error_cap) + math.min(size or 0, cap)
end
