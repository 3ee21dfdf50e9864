#!lua flags=allow-oom
-- trim dead: delete dead jobs beyond the queue's `dead_max` and `dead_age_ms`, in bounded steps (protocol §7).
-- Skips up to 1,000 jobs whose parent has a key of the wrong type. It also trims the list of completed jobs, which is
-- otherwise trimmed only when a job completes.
-- For deleting dead jobs by id, see purge_dead.lua.
-- KEYS[1] -> dead   KEYS[2] -> meta
-- ARGV[1] -> the id to start after, or ''   ARGV[2] -> budget
-- returns {how many were purged, the id to continue after or '' at the end, how many completed jobs were trimmed}
-- @include now
-- @include delete_dead_job
-- @include trim_completed
local trimmed = trim_completed(math.min(tonumber(ARGV[2]), 500))
local meta = redis.call('HMGET', base .. 'meta', 'dead_max', 'dead_age_ms')
local most, age = tonumber(meta[1] or nil), tonumber(meta[2] or nil)
if not most and not age then return { 0, '', trimmed } end
local budget, purged = tonumber(ARGV[2]), 0
local dead = base .. 'dead'
if most then
  local over, passed = redis.call('ZCARD', dead) - most, 0
  while passed < over and purged < budget and passed < 1000 do
    local ids = redis.call('ZRANGE', dead, passed, math.min(over, passed + budget - purged) - 1)
    for _, id in ipairs(ids) do
      if delete_dead_job(id) then
        over, purged = over - 1, purged + 1
      else
        passed = passed + 1
      end
    end
  end
end
local last = ''
if age then
  local from = ARGV[1] == '' and '-' or '(' .. ARGV[1]
  local ids = redis.call('ZRANGE', dead, from, '+', 'BYLEX', 'LIMIT', 0, budget)
  for _, id in ipairs(ids) do
    local row = read_row(id, 'died_ms')
    local died = row and tonumber(row[1] or nil)
    if row and not died then
      redis.call('HSET', row_of(id), 'died_ms', string.format('%.0f', now))
    elseif (not row or died <= now - age) and delete_dead_job(id) then
      purged = purged + 1
    end
  end
  if #ids == budget then last = ids[#ids] end
end
return { purged, last, trimmed }
