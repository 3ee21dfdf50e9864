#!lua flags=allow-oom
-- check queues: find which of many queues need a worker's attention, and renew its heartbeat in them (protocol §12.2).
-- A queue that cannot be read is reported as needing a beat.
-- KEYS -> `pending` of each queue
-- ARGV[1] -> the worker's name   ARGV[2] -> ms after which a silent worker is dropped, or '' to skip the heartbeats
-- ARGV[3] -> '1' to check retention
-- returns pairs of a queue's index, from 0, and what it needs: claim, beat, heartbeat or retention
-- @include now
local found, forget, now_text = {}, tonumber(ARGV[2]), string.format('%.0f', now)

local function needs(index, what)
  found[#found + 1], found[#found + 2] = index, what
end

local function has_score_until(key, most)
  return redis.call('ZRANGEBYSCORE', key, '-inf', most, 'LIMIT', 0, 1)[1]
end

local function check(index, base)
  if forget then
    local workers = base .. 'workers'
    if redis.call('ZADD', workers, 'XX', 'CH', now_text, ARGV[1]) == 0 or has_score_until(workers, now - forget) then
      needs(index, 'heartbeat')
    end
  end
  local dead = ARGV[3] == '1' and redis.call('ZCARD', base .. 'dead') or 0
  -- 1000 is queue_view.MANY_DEAD, the number of dead jobs at which the worker logs a warning.
  if dead >= 1000 or (dead > 0 and redis.call('EXISTS', base .. 'meta') == 1) then needs(index, 'retention') end
  local pending, ring = base .. 'pending', base .. 'ring'
  local outbox, owed, adding = base .. 'flow:outbox', base .. 'owed', base .. 'flow:adding'
  local timed = {
    base .. 'active', base .. 'schedule', base .. 'repeat', base .. 'cron', base .. 'plans', base .. 'flow:backup',
    base .. 'resting',
  }
  if redis.call('EXISTS', pending, ring, outbox, owed, adding, unpack(timed)) == 0 then return end
  for _, key in ipairs(timed) do
    if has_score_until(key, now_text) then return needs(index, 'beat') end
  end
  if redis.call('EXISTS', outbox, owed, adding) > 0 then return needs(index, 'beat') end
  if redis.call('EXISTS', pending, ring) > 0 and redis.call('HEXISTS', base .. 'meta', 'paused') == 0 then
    needs(index, 'claim')
  end
end

for i, key in ipairs(KEYS) do
  if not pcall(check, i - 1, string.sub(key, 1, -#'pending' - 1)) then needs(i - 1, 'beat') end
end
return found
