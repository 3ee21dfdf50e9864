#!lua flags=allow-oom
-- record run info: record which worker runs these jobs and since when (protocol §3). When sent just before a job is
-- settled, it also records a failed attempt, or copies the row to `:info` and lists the job as completed. A job that is
-- already settled or was claimed again is skipped.
-- KEYS[1] -> active
-- ARGV[1] -> worker   then id, token, ms since the start, error or '', its class or '', its step or '',
--   TTL ms of the copy or 0, per job
-- returns how many jobs were recorded; ERR arity
-- @include check_shape
-- @include best_effort
-- @include failed_attempts
-- @include trim_completed
local wrong = check_list_shape('record_run_info', 1, 7)
if wrong then return wrong end
local now_text, by_finish, by_end = string.format('%.0f', now), {}, {}
local last_ttl, ends, last_end

-- Copy a job's row to `:info`. The row is about to be deleted, so the run's start time is written only to the copy.
local function keep_info(id, group, ttl, started)
  if ttl ~= last_ttl then
    last_ttl, ends = ttl, string.format('%.0f', now + ttl)
    if not last_end or tonumber(ends) > tonumber(last_end) then last_end = ends end
  end
  local n, row = #by_end, row_of(id)
  by_finish[n + 1], by_finish[n + 2], by_end[n + 1], by_end[n + 2] = now_text, id, ends, id
  local info = row .. ':info'
  redis.call('COPY', row, info, 'REPLACE')
  redis.call('PEXPIREAT', info, ends)
  redis.call('HSET', info, 'finished_ms', now_text, 'started', started)
  redis.call('HDEL', info, 'state', 'lock', 'last_error', 'cancel')
  local lane = group and best_effort('HGET', base .. 'lanes', group)
  if lane then redis.call('HSET', info, 'lane', lane) end
  local rule = group and best_effort('HGET', base .. 'lanes:rules', group) -- which goes with the lane's last job
  if rule then redis.call('HSET', info, 'lane_rule', rule) end
end

local noted = 0
for i = 2, #ARGV, 7 do
  local id, token, age, reason, class, step, ttl = unpack(ARGV, i, i + 6)
  local attempts, state, group, started = unpack(read_row(id, 'attempts', 'state', 'group', 'started') or {})
  if attempts == token and (state == 'active' or state == 'pending') then
    if not started or string.match(started, '^%d+') ~= token then
      started = token .. string.format(' %.0f ', now - age) .. ARGV[1]
      if ttl == '0' or reason ~= '' then redis.call('HSET', row_of(id), 'started', started) end
    end
    if reason ~= '' then add_failed_attempt(id, token, reason, class, step) end
    if ttl ~= '0' then keep_info(id, group, ttl, started) end
    noted = noted + 1
  end
end

-- Add entries to one of the two sets of completed jobs, and make the set expire with its last entry. PEXPIREAT with GT
-- alone would leave a new set without an expiry.
local function list(completed, entries)
  if not best_effort('ZADD', completed, unpack(entries)) then return false end
  if redis.call('PEXPIREAT', completed, last_end, 'GT') == 0 then redis.call('PEXPIREAT', completed, last_end, 'NX') end
  return true
end

if last_end and list(COMPLETED_ENDS, by_end) then
  list(COMPLETED, by_finish)
  trim_completed(#by_end + 100) -- more than was added, to work off a lowered limit
end
return noted
