-- Make one job active once lane_rotation.lua has picked it (protocol §5, §6).
-- Ids without a row and misplaced ids are dropped; unrunnable and cancelled jobs become dead. Neither counts as a
-- claim. If such a job's parent cannot be notified, the job is `stuck`: up to 1,000 are skipped and then put back.
-- `jobs` collects the reply: three entries that claim_reply.lua fills, then six per job.
-- @include parse_number
-- @include lane_counts
-- @include misplaced
-- @include rare_paths
local jobs, reply_length, new_leases, leased = { 0, '', 0 }, 3, {}, 0
local taken, touched, lane_error = 0, false, nil
local stuck, reading_id, reading_lane = {}, nil, nil
local deadline
local function write_leases()
  if leased > 0 then redis.call('ZADD', base .. 'active', unpack(new_leases)) end
  new_leases, leased = {}, 0
end
-- Return why a job can never run, or nil. A malformed id counts because clients validate the whole id, so none could
-- settle the job (protocol §1).
local function why_unrunnable(id, row)
  if not row[1] then return 'payload missing' end
  if row[2] ~= '0' then
    local attempts = tonumber(row[2] or '0')
    if not attempts or attempts < 0 or attempts >= MAX_INTEGER or attempts % 1 ~= 0 then return 'attempts unreadable' end
  end
  if row[5] and not string.match(row[5], '^%w+$') then return 'group malformed' end
  if string.find(id, '^JOB%d%w%w%w%w%w%w%w%w%w%w$') then return nil end
  if #id ~= 14 or not string.find(id, '^JOB%w+$') then return 'id malformed' end
  if string.byte(id, 4) >= 65 then
    for i = 4, 14 do
      local over = string.byte(id, i) - string.byte('AzL8n0Y58m7', i - 3)
      if over > 0 then return 'id malformed' end
      if over < 0 then return nil end
    end
  end
end
-- Read one of a row's counters; 0 if it is not a valid count.
local function count_of(text)
  if not string.match(text, '^%d+$') or #text > 15 then return 0 end
  return text
end
-- Activate a job that was already removed from its set; return false if there is no job to run. `served` is the lane it
-- came from, whose ring entry the caller updates. Another client may have left a lane's job in flat `pending`.
local function activate_job(id, served)
  touched, reading_id, reading_lane = true, id, served
  local row = read_row(id, 'payload', 'attempts', 'failures', 'stalled', 'group', 'cancel', 'state')
  reading_id = nil
  if not row then return false end
  if row[7] ~= 'pending' then
    if row[7] == 'active' then write_leases() end
    if is_misplaced(id, row[7], 'pending') then return false end
  end
  local reason = why_unrunnable(id, row) or row[6]
  if reason then
    local types_ok, has_parent = pcall(rare_paths().check_parent_types, id)
    if types_ok then
      rare_paths().move_to_dead(id, reason, has_parent)
    else
      stuck[#stuck + 1] = { id, served }
    end
    return false
  end
  -- Pass a string: converting a number for a command costs as much as a lookup.
  local attempts = row[2] == '0' and '1' or string.format('%.0f', (tonumber(row[2] or nil) or 0) + 1)
  redis.call('HSET', row_of(id), 'state', 'active', 'attempts', attempts)
  local group, failures, stalled = row[5], row[3], row[4]
  taken = taken + 1
  new_leases[leased + 1], new_leases[leased + 2] = deadline, id
  leased = leased + 2
  if leased >= 2000 then write_leases() end
  jobs[reply_length + 1], jobs[reply_length + 2], jobs[reply_length + 3] = id, row[1], tonumber(attempts)
  jobs[reply_length + 4], jobs[reply_length + 5] = failures and count_of(failures) or 0, stalled and count_of(stalled) or 0
  jobs[reply_length + 6] = group or ''
  reply_length = reply_length + 6
  if group then
    increment_lane_active(group)
    if not served then pcall(update_ring, group) end
  end
  return true
end
-- Return the error of a broken lane if the claim met one, took nothing and wrote nothing.
local function only_broken_lanes() return taken == 0 and not touched and lane_error end
-- Put back jobs that left their set but did not become active. Call at the end of every claim, even a failed one.
local function put_back()
  if reading_id then stuck[#stuck + 1] = { reading_id, reading_lane } end
  for _, job in ipairs(stuck) do
    rare_paths().add_all_pending(job[2] and lane_of(job[2]) or base .. 'pending', { job[1] })
    if job[2] then pcall(update_ring, job[2]) end
  end
end
