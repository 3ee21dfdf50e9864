-- One step of the default retention, which deletes withdrawn jobs after 30 days (protocol §7). `is_spared` is that of
-- trim_dead.lua. Returns how many jobs were purged, how many were examined, and the ids of the due jobs that belong to
-- flows. A flow can span queues, so the caller decides whether to delete those. Otherwise they are due again in a day.
-- @include now
-- @include delete_dead_job
-- @include withdrawal

local function trim_withdrawn(budget, is_spared)
  local DAY_MS = 86400000
  local index, progress, limit = base .. 'withdrawn', base .. 'withdrawn:scan', now - 30 * DAY_MS
  local since, from = unpack(redis.call('HMGET', progress, 'since_ms', 'from'))
  if not since then redis.call('HSET', progress, 'since_ms', string.format('%.0f', now), 'from', '-') end
  if not since or tonumber(since) > limit or is_spared(limit) then return 0, 0, {} end
  -- Earlier releases don't write the index, so read `dead` once. By now, a rolling deploy is long over.
  local unread = from == '+' and {} or redis.call('ZRANGE', base .. 'dead', from, '+', 'BYLEX', 'LIMIT', 0, budget)
  for _, id in ipairs(unread) do
    local last_error, died = unpack(read_row(id, 'last_error', 'died_ms') or {})
    if withdrawal(last_error) then redis.call('ZADD', index, 'NX', tonumber(died or nil) or since, id) end
  end
  if from ~= '+' then redis.call('HSET', progress, 'from', #unread == budget and '(' .. unread[budget] or '+') end
  local due, purged, in_flows = redis.call('ZRANGE', index, '-inf', limit, 'BYSCORE', 'LIMIT', 0, budget), 0, {}
  for _, id in ipairs(due) do
    local state, last_error, died, parent = unpack(read_row(id, 'state', 'last_error', 'died_ms', 'parent') or {})
    -- An earlier release may have retried the job, and it may have died again.
    if state ~= 'dead' or not withdrawal(last_error) then
      redis.call('ZREM', index, id)
    elseif (tonumber(died or nil) or 0) > limit then
      redis.call('ZADD', index, died, id)
    elseif parent or redis.call('EXISTS', row_of(id) .. ':failed') == 1 then
      redis.call('ZADD', index, limit + DAY_MS, id)
      in_flows[#in_flows + 1] = id
    elseif delete_dead_job(id) then
      purged = purged + 1
    end
  end
  return purged, #unread + #due, in_flows
end
