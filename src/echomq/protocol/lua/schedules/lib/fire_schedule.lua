-- Fire one schedule: enqueue its due occurrences and advance it to its next slot, in one step (protocol §9).
-- cron_fire.lua and cron_fire_many.lua call fire_schedule, which is the last function of this file.
--
-- A schedule has a record, which is the hash `<kind>:<name>`, and a score in the sorted set `<kind>`, which is the time
-- at which it is next due. `kind` is 'cron', or 'plans' for the schedules with options that `cron` lacks.
-- Only plans wait for their previous run: those with `after_end`, and those whose `overlap` is 'wait' or 'cancel'.
-- A slot is one of the schedule's times, and an occurrence is the job for one slot. A slot is due at its time plus the
-- jitter. All times are in milliseconds.
--
-- The client reads the record, computes the slots, and sends them with the record's stamp, which is a hash of the score
-- and all fields. Firing changes the stamp. So if several workers fire the same slot, only the first one succeeds.
--
-- Each include is pasted in. They define `now` (the server's time), `base` (the prefix of the queue's keys), row_of
-- (the key of a job's hash) and best_effort, which runs a command and returns nil if it fails.
-- @include now
-- @include id_is_taken
-- @include schedule_record
-- @include admit_job
-- @include unfinished_run
-- @include release_schedule
-- @include clock_leaps
-- @include earlier_ids
-- @include note_blocked
local now_text = string.format('%.0f', now)
-- How many enqueued jobs no worker has been woken for. The calling script wakes the workers once, at its end.
local owed_wakes = 0

-- Whether to skip an occurrence because the last one is still pending in a paused lane. Nothing is skipped if the
-- schedule catches up on all missed slots, or if an ordered lane is only waiting for a job. `group` is the lane's id.
local function is_held_in_lane(record, last_id)
  if not last_id or not record.group or string.find(record.catch_up or '', '^all') then return false end
  if not best_effort('ZSCORE', lane_of(record.group), last_id) then return false end
  -- A lane that is paused without an end is in the set `paused`. A timed pause is a '1' in `lanes:rules`.
  return redis.call('SISMEMBER', base .. 'paused', record.group) == 1
    or best_effort('HGET', base .. 'lanes:rules', record.group .. ':pause') == '1'
end

-- The end of an occurrence's payload. It captures the start of the interval, and the fields after that.
local SINCE = ',"since_ms":(%d+)(,"slot_[^{}]*})$'

-- Return where the next run's interval starts after an occurrence was skipped because of the job `holder`, if any.
-- A deduplication key that replaces may have given that job the occurrence's payload. It then covers this interval,
-- and also its own if it had one in its `earlier` payload.
local function carry_interval(payload, slot, holder, earlier)
  if not holder or best_effort('HGET', row_of(holder), 'payload') ~= payload then return string.match(payload, SINCE) end
  local since = string.match(earlier or '', SINCE)
  if not since then return string.match(payload, SINCE) and slot end
  redis.call('HSET', row_of(holder), 'payload', (string.gsub(payload, SINCE, ',"since_ms":' .. since .. '%2')))
  return slot
end

-- Enqueue one occurrence, unless it must be skipped. Returns the outcome, and the id of the job that is in the way:
--   'enqueued'
--   'lane_paused'        the last occurrence is still pending in a paused lane
--   'overlap', id        `overlap` is 'skip', and that earlier occurrence has not ended
--   'deduplicated', id   that job holds the schedule's deduplication key
local function admit_occurrence(id, payload, record, last_id)
  local unfinished_id = record.overlap == 'skip' and unfinished_previous_run(record, last_id)
  if is_held_in_lane(record, last_id) then return 'lane_paused' end
  if unfinished_id then return 'overlap', unfinished_id end
  if record.expires_in_ms and (record.waits_for or record.ended_ms) then
    -- This run has waited for the previous run, so its expiry counts from when the previous run ended.
    -- @include expiry
    payload = expiring_at(payload, (tonumber(record.ended_ms) or now) + (tonumber(record.expires_in_ms) or 0))
  end
  if record.options then
    -- The record serves as the job's options. This adds those that are stored as JSON.
    -- @include occurrence_options
    occurrence_options(record)
  end
  if record.group or record.dedup or record.options then
    -- admit_job wakes a worker itself. It returns 1 for a new job, and otherwise the id of the key's holder.
    local holder = admit_job(id, payload, record)
    if holder ~= 1 then return 'deduplicated', holder end
  else
    -- This is the cheaper way, for a job whose only option, if any, is its priority.
    new_job(id, payload, record.priority and record)
    owed_wakes = owed_wakes + 1
  end
  return 'enqueued'
end

-- Return the occurrence that begins at ARGV[i]: the id for its job, its slot, its due time, and the job's payload.
local function occurrence_at(i) return ARGV[i], ARGV[i + 1], ARGV[i + 2], ARGV[i + 3] end

-- Fire the schedule whose arguments are ARGV[from] to ARGV[to]: six for the schedule, then four for each occurrence,
-- earliest slot first. There may be no occurrence, if the client only advances the schedule or checks on its run.
-- `score` is the schedule's score, or false. The enqueued ids are appended to `ids`. `unsorted` is true if the
-- client's stamp is the cheaper kind, made without sorting the fields. The caller has checked the format of the ids.
-- Returns a verdict, and the schedule's score unless the schedule now waits for a job or was released from that wait:
--   'lost'        the schedule is gone or unreadable, or has changed since the client read it
--   'early'       the schedule or an occurrence is not due on the server's clock
--   'duplicate'   the id of an occurrence is taken
--   'fired'       the schedule has advanced or now waits, even if nothing was enqueued. Only this verdict writes
-- It raises an error if one of the queue's keys has the wrong type.
local function fire_schedule(kind, score, from, to, ids, unsorted)
  -- `next_slot` is '' and `next_due` is 'inf' if no slot follows. `utc_offset` is the zone's offset at the next slot,
  -- or ''. `skipped` counts the slots that the client has already left out because of `overlap`.
  local name, stamp, next_slot, next_due, utc_offset, skipped = unpack(ARGV, from, from + 5)
  local record_key = base .. kind .. ':' .. name

  -- Step 1: check. This comes before the first write, because a script that fails is not rolled back.
  local record, current_stamp = stamped_fields(record_key, score or '', unsorted)
  if not score or not record or current_stamp ~= stamp then return 'lost', score end
  if tonumber(score) > now then return 'early', score end
  -- The slots of the first and the final occurrence, as text. Both stay nil if there is no occurrence.
  local first_slot, final_slot
  for i = from + 6, to, 4 do
    local id, slot, due = occurrence_at(i)
    if tonumber(due) > now then return 'early', score end
    if id_is_taken(id) then return 'duplicate', score end
    first_slot, final_slot = first_slot or slot, slot
  end
  -- These sets are searched for the previous run. Despite its name, `schedule` has the queue's delayed jobs.
  if record.overlap or record.after_end then check_types('active', 'pending', 'schedule') end

  -- Step 2: wait for the previous run, if the schedule's runs must not overlap. `overlap` 'skip' is left to step 3.
  local has_occurrence, last_id = first_slot ~= nil, record.last_id
  -- The distance to the next slot tells note_blocked how soon the schedule counts as blocked.
  local interval_ms = math.huge
  if has_occurrence and not record.after_end and next_slot ~= '' then interval_ms = next_slot - final_slot end
  if record.overlap == 'cancel' and has_occurrence and unfinished_previous_run(record, last_id) then
    -- A job that has not started is cancelled at once. A running job is only asked to stop, and is waited for below.
    -- Included inside this block so that only schedules that cancel a run pay the cost of defining these functions.
    -- @include cancel_or_request
    check_lane_types(record.group ~= '' and record.group)
    for _, id in ipairs(unfinished_runs(record, last_id)) do
      cancel_or_request(id, 'cancelled: its schedule is due again')
    end
  end
  if kind == 'plans' and (record.after_end or (has_occurrence and record.overlap and record.overlap ~= 'skip')) then
    local unfinished_id = unfinished_previous_run(record, last_id)
    if unfinished_id then
      -- The schedule does not advance. When the job ends, the schedule is due again, and a client fires it anew.
      note_blocked(kind, name, record, unfinished_id, interval_ms)
      wait_for(unfinished_id, name, record, now - (tonumber(record.last_run_ms) or now))
      return 'fired'
    end
    if record.after_end and record.waits_for then
      -- The awaited job has ended without releasing the schedule. So the period until the next run begins now.
      release_schedule(name, record.waits_for)
      return 'fired'
    end
  end

  -- Step 3: enqueue. An occurrence is ignored, and does not count as skipped, in three cases:
  -- * Its slot is not after the last enqueued slot. The stamp only proves that the client's read is fresh, and after a
  --   change of the schedule or the clock, the client may compute an old slot. The slots of an `after_end` schedule
  --   follow from the ends of its runs, so they have no such bound.
  -- * It would exceed `max_runs`.
  -- * Its slot is in `ran_ahead`, the record's list of slots that ran early because the server's clock was wrong.
  local last_slot = not record.after_end and tonumber(record.last_slot_ms) or -1
  local runs, max_runs = tonumber(record.runs) or 0, tonumber(record.max_runs) or math.huge
  local ids_before_last = record.earlier_ids
  -- `newest` is where the last enqueued occurrence begins in ARGV. `blocker` is the job that was in the way of the last
  -- skipped occurrence, and nil if a paused lane was. Each is nil if there is no such occurrence.
  local newest, blocker
  for i = from + 6, to, 4 do
    local id, slot_text, _, payload = occurrence_at(i)
    local slot = tonumber(slot_text)
    if slot > last_slot and runs < max_runs and not (record.ran_ahead and ran_ahead(record.ran_ahead, slot)) then
      local earlier = record.dedup_way and last_id and best_effort('HGET', row_of(last_id), 'payload')
      local outcome, other_id = admit_occurrence(id, payload, record, last_id)
      if outcome == 'enqueued' then
        ids[#ids + 1] = id
        if record.overlap or record.after_end then redis.call('HSET', row_of(id), 'run_of', name) end
        ids_before_last = earlier_ids(last_id, ids_before_last)
        newest, last_id, last_slot, runs = i, id, slot, runs + 1
      else
        skipped, blocker = skipped + 1, other_id
        -- With the default `catch_up`, there is only one occurrence, and its time must not be left out.
        local since = not record.catch_up and carry_interval(payload, slot_text, other_id, other_id == last_id and earlier)
        if since then redis.call('HSET', record_key, 'first_interval', since .. ' ' .. (next_slot == '' and 0 or next_slot)) end
      end
    end
  end
  if newest and record.blocked_by then
    redis.call('HDEL', record_key, 'blocked_by')
    best_effort('ZREM', base .. 'metrics:blocked', name)
  elseif blocker and not newest then
    note_blocked(kind, name, record, blocker, interval_ms)
  end

  -- Step 4: advance. Store the next slot and the newest run, and then give the schedule its new score.
  if runs >= max_runs then next_slot, next_due = '', 'inf' end
  local fields
  if newest then
    local id, slot, due = occurrence_at(newest)
    fields = {
      'slot_ms', next_slot, 'last_id', id, 'last_slot_ms', slot, 'last_run_ms', now_text,
      'last_late_ms', string.format('%.0f', now - due),
      'runs', string.format('%.0f', runs), 'earlier_ids', ids_before_last,
    }
  else
    fields = { 'slot_ms', next_slot }
  end
  if next_slot ~= '' and utc_offset ~= '' then
    redis.call('HSET', record_key, 'slot_offset', next_slot .. ' ' .. utc_offset, unpack(fields))
  else
    redis.call('HSET', record_key, unpack(fields))
  end
  if next_slot == '' then redis.call('HDEL', record_key, 'slot_ms') end
  -- `skipped` is still the client's text, unless step 3 has added to it.
  if skipped ~= '0' then best_effort('HINCRBY', record_key, 'skipped', skipped) end
  if not record.after_end then
    -- The schedule has advanced, so it forgets any wait for its previous run.
    if record.waits_for or record.ended_ms then redis.call('HDEL', record_key, 'waits_for', 'ended_ms') end
    -- The client passed over the slots from the stored one up to the first occurrence, or up to now if there is none.
    -- Record that gap: if the server's clock has wrongly jumped ahead and is corrected, a client returns to them.
    -- Without a stored slot, the gap is empty.
    if first_slot ~= record.slot_ms then
      note_gap(record_key, tonumber(record.slot_ms) or math.huge, tonumber(first_slot or now))
    end
  elseif kind == 'plans' and newest and next_slot ~= '' then
    -- The next run is due one period after the end of the run that was just enqueued.
    wait_for(last_id, name, record, 0)
    return 'fired'
  end
  redis.call('ZADD', base .. kind, next_due, name)
  return 'fired', next_due
end
