-- Find the occurrences of a schedule that have not ended yet, and wait for one (protocol §9). Dead and deleted jobs
-- count as ended.
-- @include now
-- @include job_place

local function unfinished(id)
  local row = id and read_row(id, 'state', 'group')
  if not row then return nil end
  if place_of(id, row[2]) or redis.call('ZSCORE', base .. 'schedule', id) or row[1] == 'awaiting_children' then return id end
end

-- Return the ids of a schedule's unfinished occurrences, oldest first. The candidates are the last occurrence, any that
-- were still unfinished when cron_run.lua added an extra one, and one that reprocess.lua has retried.
local function unfinished_runs(record, last)
  local ids = {}
  for id in string.gmatch(table.concat({ record.former_id or '', record.other_ids or '', last or '' }, ' '), '%w+') do
    ids[#ids + 1] = unfinished(id)
  end
  return ids
end

-- Return the id of an earlier occurrence of the schedule that is still unfinished, if any. If the schedule has moved
-- here from another queue, its last occurrence may still be in that queue, which this script cannot read. That
-- occurrence counts as unfinished until `left_until_ms`, a deadline that workers keep extending until it ends.
local function unfinished_previous_run(record, last_id)
  return unfinished_runs(record, last_id)[1] or ((tonumber(record.left_until_ms) or 0) > now and record.left_id)
end

-- Make a schedule wait until a job ends. The job gets a `dedup` field, empty if necessary, because every code path that
-- ends a job with that field calls free_dedup_key, which also releases the schedule. That way, ending any other job
-- needs no extra check. A run that a moved schedule has left in its old queue, `left_id`, cannot be marked.
-- The release, in release_schedule.lua, deletes the record's `waits_for` and stores the time in its `ended_ms`.
-- Other clients do not release the schedule when they end the job. So the schedule is also made due in 5 to 60 seconds
-- to check on the job, and that interval grows with `age`, the time since the last run.
local function wait_for(id, name, record, age)
  local record_key = base .. 'plans:' .. name
  if id ~= record.left_id then
    redis.call('HSET', row_of(id), 'awaited_by', name)
    redis.call('HSETNX', row_of(id), 'dedup', '')
  end
  redis.call('HSET', record_key, 'waits_for', id)
  -- With `after_end`, the next slot is unknown until the job has ended.
  if record.after_end then redis.call('HDEL', record_key, 'slot_ms', 'slot_offset') end
  redis.call('ZADD', base .. 'plans', now + math.min(math.max(5000, age), 60000), name)
end
