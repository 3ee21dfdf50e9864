-- Fire one schedule of `cron` or `plans`, as cron_fire.lua describes (protocol §9).
-- @include now
-- @include id_is_taken
-- @include schedule_record
-- @include admit_job
-- @include unfinished_run
-- @include release_schedule
-- @include clock_leaps
-- @include earlier_ids
-- @include note_blocked
local now_text, owed_wakes = string.format('%.0f', now), 0

-- Make a schedule wait until a job ends. The job gets a `dedup` field, empty if necessary, because every code path that
-- ends a job with that field calls free_dedup_key, which also releases the schedule. That way, ending any other job
-- needs no extra check.
-- Older clients do not release the schedule when they end the job. So the schedule is also made due in 5 to 60 seconds
-- to check on the job, and that interval grows with `age`, the time since the last run.
local function wait_for(id, name, record, age)
  local target = base .. 'plans:' .. name
  if id ~= record.left_id then
    redis.call('HSET', row_of(id), 'awaited_by', name)
    redis.call('HSETNX', row_of(id), 'dedup', '')
  end
  redis.call('HSET', target, 'waits_for', id)
  if record.after_end then redis.call('HDEL', target, 'slot_ms', 'slot_offset') end
  redis.call('ZADD', base .. 'plans', now + math.min(math.max(5000, age), 60000), name)
  return 'fired'
end

-- Return the id of an earlier occurrence of the schedule that is still unfinished, if any. If the schedule has moved
-- here from another queue, its last occurrence may still be in that queue, which this script cannot read. That
-- occurrence counts as unfinished until `left_until_ms`, a deadline that workers keep extending until it ends.
local function former(record, last)
  return unfinished_runs(record, last)[1] or ((tonumber(record.left_until_ms) or 0) > now and record.left_id)
end

-- Whether to skip an occurrence because the last one is still pending in a paused lane. Nothing is skipped if the
-- schedule catches up on all missed slots, or if an ordered lane is only waiting for a job.
local function is_held_in_lane(record, last)
  if not last or not record.group or string.find(record.catch_up or '', '^all') then return false end
  if not best_effort('ZSCORE', lane_of(record.group), last) then return false end
  return redis.call('SISMEMBER', base .. 'paused', record.group) == 1
    or best_effort('HGET', base .. 'lanes:rules', record.group .. ':pause') == '1'
end

-- Enqueue one occurrence. Returns 1, or the id of the job that holds the deduplication key.
local function admit(id, payload, record)
  if record.expires_in_ms and (record.waits_for or record.ended_ms) then
    -- This run has waited for the previous run, so its expiry counts from when the previous run ended.
    -- @include expiry
    payload = expiring_at(payload, (tonumber(record.ended_ms) or now) + (tonumber(record.expires_in_ms) or 0))
  end
  if record.options then
    -- @include occurrence_options
    occurrence_options(record)
  end
  if record.group or record.dedup or record.options then return admit_job(id, payload, record) end
  new_job(id, payload, record.priority and record)
  owed_wakes = owed_wakes + 1
  return 1
end

-- Fire the schedule whose arguments are ARGV[from] to ARGV[to]. Appends the enqueued ids to `ids`, and returns the
-- outcome and the time of the next run, if any. The caller has checked the ids, and pushes `owed_wakes`.
local function fire_schedule(kind, score, from, to, ids, unsorted)
  local name, stamp, next_slot, next_run, offset, skipped, first_id, first_slot = unpack(ARGV, from, math.min(from + 7, to))
  local target = base .. kind .. ':' .. name
  local record, current = stamped_fields(target, score or '', unsorted)
  if not score or not record or current ~= stamp then return 'lost', score end
  if tonumber(score) > now then return 'early', score end
  for i = from + 6, to, 4 do
    if tonumber(ARGV[i + 2]) > now then return 'early', score end
    if id_is_taken(ARGV[i]) then return 'duplicate', score end
  end
  local last, last_slot = record.last_id, not record.after_end and tonumber(record.last_slot_ms) or -1
  local most, runs = tonumber(record.max_runs) or math.huge, tonumber(record.runs) or 0
  local gap_ms = first_id and not record.after_end and next_slot ~= '' and next_slot - ARGV[to - 2] or math.huge
  if record.overlap or record.after_end then check_types('active', 'pending', 'schedule') end
  if record.overlap == 'cancel' and first_id and former(record, last) then
    -- Included inside this block so that only schedules that cancel a run pay the cost of defining these functions.
    -- @include cancel_or_request
    check_lane_types(record.group ~= '' and record.group)
    for _, id in ipairs(unfinished_runs(record, last)) do cancel_or_request(id, 'cancelled: its schedule is due again') end
  end
  if kind == 'plans' and (record.after_end or (first_id and record.overlap and record.overlap ~= 'skip')) then
    local running = former(record, last)
    if running then
      note_blocked(kind, name, record, running, gap_ms)
      return wait_for(running, name, record, now - (tonumber(record.last_run_ms) or now))
    end
    if record.after_end and record.waits_for then
      release_schedule(name, record.waits_for)
      return 'fired'
    end
  end
  local earlier, newest, blocker = record.earlier_ids, nil, nil
  for i = from + 6, to, 4 do
    local id, slot = ARGV[i], tonumber(ARGV[i + 1])
    if slot > last_slot and runs < most and not (record.ran_ahead and ran_ahead(record.ran_ahead, slot)) then
      local running = record.overlap == 'skip' and former(record, last)
      local result = not is_held_in_lane(record, last) and (running or admit(id, ARGV[i + 3], record))
      if result == 1 then
        earlier = earlier_ids(last, earlier)
        runs, last, last_slot, newest, ids[#ids + 1] = runs + 1, id, slot, i, id
      else
        skipped, blocker = skipped + 1, result
      end
    end
  end
  if newest and record.blocked_by then
    redis.call('HDEL', target, 'blocked_by')
    best_effort('ZREM', base .. 'metrics:blocked', name)
  elseif blocker and not newest then
    note_blocked(kind, name, record, blocker, gap_ms)
  end
  if runs >= most then next_slot, next_run = '', 'inf' end
  local fields = not newest and { 'slot_ms', next_slot } or {
    'slot_ms', next_slot, 'last_id', last, 'last_slot_ms', ARGV[newest + 1], 'last_run_ms', now_text,
    'last_late_ms', string.format('%.0f', now - ARGV[newest + 2]),
    'runs', string.format('%.0f', runs), 'earlier_ids', earlier,
  }
  if next_slot ~= '' and offset ~= '' then
    redis.call('HSET', target, 'slot_offset', next_slot .. ' ' .. offset, unpack(fields))
  else
    redis.call('HSET', target, unpack(fields))
  end
  if next_slot == '' then redis.call('HDEL', target, 'slot_ms') end
  if skipped ~= '0' then best_effort('HINCRBY', target, 'skipped', skipped) end
  if not record.after_end then
    if record.waits_for or record.ended_ms then redis.call('HDEL', target, 'waits_for', 'ended_ms') end
    if record.slot_ms ~= first_slot then note_gap(target, tonumber(record.slot_ms) or math.huge, tonumber(first_slot or now)) end
  elseif kind == 'plans' and newest and next_slot ~= '' then
    return wait_for(last, name, record, 0)
  end
  redis.call('ZADD', base .. kind, next_run, name)
  return 'fired', next_run
end
