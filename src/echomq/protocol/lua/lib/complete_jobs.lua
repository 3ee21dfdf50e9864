-- Complete jobs, each given as id, token, result, ttl (protocol §5, §8). This deletes the row, logs and lock, counts
-- the completion, frees the deduplication key and notifies the parent. Unless ttl (a canonical decimal) is 0, the
-- result is stored and waiting clients are notified. A job that is pending again after a lapsed lease can be completed
-- too.
-- One answer per job, in order: 1 completed, 2 completed with a parent notice in the outbox, 0 gone, or a refusal's
-- text. Works in batches of 1,000.
-- @include best_effort
-- @include check_types
-- @include ceiling
-- @include publish_ended
-- @include dedup_key_free
-- @include rare_paths
local function has_parent_keys(rows)
  local counts = {}
  for i = 1, #rows do counts[i] = rows[i] .. ':dependencies' end
  return redis.call('EXISTS', unpack(counts)) > 0
end
local function complete_batch(args, first, last, answers)
  local ids, n, before = {}, 0, #answers
  for i = first, last, 4 do
    n = n + 1
    ids[n] = args[i]
  end
  local leases = redis.call('ZMSCORE', base .. 'active', unpack(ids))
  local out, rows, to_delete, taken, moved, kept = {}, {}, {}, {}, {}, {}
  local freed, opened, delete_count, completed = 0, 0, 0, 0
  for i = 1, n do
    local id, at, answer = ids[i], first + 4 * i - 4, nil
    local stored = not taken[id] and read_row(id, 'attempts', 'group', 'parent', 'dedup')
    if not stored then
      if leases[i] and not taken[id] then out[#out + 1] = id end
      answer = 0
    elseif stored[1] ~= args[at + 1] then
      answer = 'EMQSTALE complete token mismatch'
    else
      local group, parent = stored[2], stored[3]
      local parent_queue = parent and redis.call('HGET', row_of(id), 'parent_queue')
      local found, place = true, 'active'
      if not leases[i] then found, place = pcall(rare_paths().place_of, id, group) end
      if found and not place then
        answer = 'EMQSTATE complete not active'
      elseif not found or (group and not pcall(check_lane_types, group))
        or (parent and not pcall(rare_paths().tell_parent_done, id, parent, parent_queue, args[at + 2])) then
        answer = 'ERR complete cannot write its lane or its parent'
      else
        local row = row_of(id)
        answer = parent_queue and 2 or 1
        taken[id] = true
        if place == 'active' then freed = freed + 1 end
        if place == 'active' and not group then
          out[#out + 1] = id
        else
          moved[#moved + 1] = { id, group, place }
        end
        completed = completed + 1
        rows[completed] = row
        to_delete[delete_count + 1], to_delete[delete_count + 2], to_delete[delete_count + 3] = row, row .. ':logs', row .. ':lock'
        delete_count = delete_count + 3
        if stored[4] then free_dedup_key(id, stored[4]) end
        if args[at + 3] ~= '0' then
          redis.call('SET', row .. ':result', args[at + 2], 'PX', args[at + 3])
          kept[#kept + 1] = id
        end
      end
    end
    answers[before + i] = answer
  end
  if #out > 0 then redis.call('ZREM', base .. 'active', unpack(out)) end
  for _, job in ipairs(moved) do
    opened = opened + rare_paths().leave_place(job[1], job[2], job[3])
    if job[2] then rare_paths().uncount_lane_job(job[2]) end
  end
  if completed == 0 then return end
  if has_parent_keys(rows) then
    -- Included here so that other jobs do not create these functions.
    -- @include expire_parent_keys
    for i = 1, n do
      local answer = answers[before + i]
      if answer == 1 or answer == 2 then expire_parent_keys(row_of(ids[i]), args[first + 4 * i - 1]) end
    end
  end
  redis.call('DEL', unpack(to_delete))
  best_effort('HINCRBY', base .. 'metrics:completed', 'count', completed)
  wake_freed(freed, opened)
  publish_ended(kept)
end
local function complete_jobs(args, first)
  local answers = {}
  for i = first, #args, 4000 do complete_batch(args, i, math.min(i + 3999, #args), answers) end
  return answers
end
