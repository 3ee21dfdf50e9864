-- Free a deduplication key if this job still holds it, and release the job's follower (protocol §7). If a follower ends
-- before its predecessor, the key returns to the predecessor. Also releases a schedule that is waiting for the job
-- (protocol §9).
-- Call before deleting the row.
-- @include read_row
-- @include best_effort
-- @include dedup_follower_time

local function free_dedup_key(id, key)
  if not key then return end
  local follower, before, latest, schedule = unpack(read_row(id, 'follower', 'behind', 'latest', 'awaited_by') or {})
  if schedule then
    -- Included inside this block so that jobs that no schedule waits for avoid the cost of defining the function.
    -- @include release_schedule
    redis.call('HDEL', row_of(id), 'awaited_by')
    if key == '' then redis.call('HDEL', row_of(id), 'dedup') end
    release_schedule(schedule, id)
  end
  local gives_back = before and best_effort('HGET', row_of(before), 'follower') == id
  if gives_back then redis.call('HDEL', row_of(before), 'follower') end
  for _, name in ipairs({ base .. 'de:' .. key, base .. 'last:' .. key }) do
    if best_effort('GET', name) == id then
      if gives_back then redis.call('SET', name, before, 'KEEPTTL') else redis.call('DEL', name) end
    end
  end
  if follower or before or latest then redis.call('HDEL', row_of(id), 'follower', 'behind', 'due', 'passed', 'latest') end
  local waiting = follower and read_row(follower, 'behind', 'due')
  if waiting and waiting[1] == id then
    redis.call('HDEL', row_of(follower), 'behind', 'due', 'passed')
    local due = math.max(tonumber(waiting[2] or nil) or 0, now)
    set_follower_time(follower, key, due)
    -- @include restart_expiry
    restart_expiry(follower, due)
  end
end
