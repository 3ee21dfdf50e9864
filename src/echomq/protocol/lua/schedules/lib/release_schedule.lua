-- Release a schedule that was waiting for a job to end. It is due at once, or with `after_end` one period later
-- (protocol §9).
-- To return an active job to its queue, see release.lua.
-- @include now
-- @include best_effort
-- @include wake

local function release_schedule(name, id)
  local record = base .. 'plans:' .. name
  local found = best_effort('HMGET', record, 'waits_for', 'paused', 'after_end', 'every_ms')
  local waits_for, paused, after_end, every_ms = unpack(found or {})
  if not found or waits_for ~= id then return end
  redis.call('HDEL', record, 'waits_for')
  redis.call('HSET', record, 'ended_ms', string.format('%.0f', now))
  local due = now + (after_end and string.match(every_ms or '', '^%d+$') or 0)
  if not paused and best_effort('ZADD', base .. 'plans', 'XX', due, name) then wake_if_first(base .. 'plans', name) end
end
