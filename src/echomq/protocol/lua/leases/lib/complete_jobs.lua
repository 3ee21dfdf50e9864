-- Complete jobs, each given as id, token, result, ttl (protocol §5, §8). This deletes the row, logs and lock, counts
-- the completion, frees the deduplication key and notifies the parent. Unless ttl (a canonical decimal) is 0, the
-- result is stored and waiting clients are notified. A job that is pending again after its lease expired can be
-- completed too.
-- One answer per job, in order: 1 completed, 2 completed with a parent notice in the outbox, 0 gone, or a refusal's
-- text. Works in batches of 1,000.
-- @include best_effort
-- @include ceiling
-- @include new_list
-- @include publish_ended
-- @include dedup_key_free
-- @include rare_paths

-- How many wakes were pushed for the lanes that the completions opened.
local lane_wakes = 0

local function new_lane_batch()
  -- Included inside this block so that jobs without a lane avoid the cost of defining these functions.
  -- @include leave_lanes
  return { is_writable = is_writable, note_leaving = note_leaving, leave = leave_lanes }
end

local function complete_batch(args, first, last, answers)
  local n, before = (last - first + 1) / 4, #answers
  local ids = new_list(n)
  for i = 1, n do ids[i] = args[first + 4 * i - 4] end
  local leases = redis.call('ZMSCORE', base .. 'active', unpack(ids))
  local out, kept, parent_keys, to_delete, taken = new_list(n), new_list(n), new_list(n), new_list(3 * n), {}
  local out_count, kept_count, freed, completed, lanes = 0, 0, 0, 0, nil
  for i = 1, n do
    local id, at, answer = ids[i], first + 4 * i - 4, nil
    local stored = not taken[id] and read_row(id, 'attempts', 'group', 'parent', 'dedup')
    local attempts, group, parent, dedup = unpack(stored or {})
    if not stored then
      if leases[i] and not taken[id] then
        -- @include count_missing
        count_missing(redis.call('ZREM', base .. 'active', id))
      end
      answer = 0
    elseif attempts ~= args[at + 1] then
      answer = 'EMQSTALE complete token mismatch'
    else
      local row = row_of(id)
      local parent_queue = parent and redis.call('HGET', row, 'parent_queue')
      local found, place = true, 'active'
      if not leases[i] then found, place = pcall(rare_paths().place_of, id, group) end
      if group and not lanes then lanes = new_lane_batch() end
      local writable, notice = found and place and (not group or lanes.is_writable(group)), false
      if writable and parent then writable, notice = pcall(rare_paths().tell_parent_done, id, parent, parent_queue, args[at + 2]) end
      if found and not place then
        answer = 'EMQSTATE complete not active'
      elseif not writable then
        answer = 'ERR complete cannot write its lane or its parent'
      else
        answer, taken[id] = notice and 2 or 1, true
        if place == 'active' then freed, out_count, out[out_count + 1] = freed + 1, out_count + 1, id end
        if group then
          lanes.note_leaving(group, place ~= 'active' and id)
        elseif place ~= 'active' then
          rare_paths().leave_place(id, nil, place)
        end
        local next_key = 3 * completed + 1
        to_delete[next_key], to_delete[next_key + 1], to_delete[next_key + 2] = row, row .. ':logs', row .. ':lock'
        completed = completed + 1
        parent_keys[completed] = row .. ':dependencies'
        if dedup == '' then
          -- @include own_id
          release_own_id(id, args[at + 3])
        end
        if dedup then free_dedup_key(id, dedup) end
        if args[at + 3] ~= '0' then
          redis.call('SET', row .. ':result', args[at + 2], 'PX', args[at + 3])
          kept_count, kept[kept_count + 1] = kept_count + 1, id
        end
      end
    end
    answers[before + i] = answer
  end
  if out_count > 0 then redis.call('ZREM', base .. 'active', unpack(out)) end
  if completed == 0 then return end
  local opened = lanes and lanes.leave() or 0
  if redis.call('EXISTS', unpack(parent_keys)) > 0 then
    -- Included inside this block so that jobs without children avoid the cost of defining these functions.
    -- @include expire_parent_keys
    for i = 1, n do
      local answer = answers[before + i]
      if answer == 1 or answer == 2 then expire_parent_keys(row_of(ids[i]), args[first + 4 * i - 1]) end
    end
  end
  redis.call('DEL', unpack(to_delete))
  best_effort('HINCRBY', base .. 'metrics:completed', 'count', completed)
  local wakes = wake_freed(freed, opened)
  if opened > 0 then lane_wakes = lane_wakes + wakes end
  publish_ended(kept)
end

local function complete_jobs(args, first)
  local answers = new_list(math.min((#args - first + 1) / 4, 1000))
  for i = first, #args, 4000 do complete_batch(args, i, math.min(i + 3999, #args), answers) end
  return answers
end
