#!lua flags=allow-oom
-- record run info: record who runs these jobs and since when (protocol §3). Sent just before a settlement, it also
-- records a failed attempt, or copies the row to `:info` and lists the job as completed. A job that is settled or
-- claimed again is skipped.
-- KEYS[1] -> active
-- ARGV[1] -> worker   then id, token, ms since the start, error or '', its class or '', TTL ms of the copy or 0, per job
-- returns how many were noted; ERR arity
-- @include check_shape
-- @include best_effort
-- @include failed_attempts
-- @include trim_completed
local wrong = check_list_shape('record_run_info', 1, 6)
if wrong then return wrong end
local now_text, by_finish, by_end = string.format('%d', now), {}, {}
local last_ttl, ends
local function keep_info(id, group, ttl)
  if ttl ~= last_ttl then last_ttl, ends = ttl, string.format('%d', now + ttl) end
  local n = #by_end
  by_finish[n + 1], by_finish[n + 2], by_end[n + 1], by_end[n + 2] = now_text, id, ends, id
  local info = row_of(id) .. ':info'
  redis.call('COPY', row_of(id), info, 'REPLACE')
  redis.call('PEXPIRE', info, ttl)
  redis.call('HSET', info, 'finished_ms', now_text)
  redis.call('HDEL', info, 'state', 'lock', 'last_error', 'cancel')
  local lane = group and best_effort('HGET', base .. 'lanes', group)
  if lane then redis.call('HSET', info, 'lane', lane) end
end
local noted = 0
for i = 2, #ARGV, 6 do
  local id, token, age, reason, class, ttl = unpack(ARGV, i, i + 5)
  local row = read_row(id, 'attempts', 'state', 'group', 'started')
  if row and row[1] == token and (row[2] == 'active' or row[2] == 'pending') then
    if string.match(row[4] or '', '^%d+') ~= token then
      redis.call('HSET', row_of(id), 'started', token .. string.format(' %.0f ', now - age) .. ARGV[1])
    end
    if reason ~= '' then add_failed_attempt(id, token, reason, class) end
    if ttl ~= '0' then keep_info(id, row[3], ttl) end
    noted = noted + 1
  end
end
-- Both sets live as long as their last entry. Trimming more than was added works off a lowered limit.
if by_end[1] and best_effort('ZADD', COMPLETED_ENDS, unpack(by_end)) then
  best_effort('ZADD', COMPLETED, unpack(by_finish))
  local last = string.format('%d', redis.call('ZRANGE', COMPLETED_ENDS, -1, -1, 'WITHSCORES')[2])
  best_effort('PEXPIREAT', COMPLETED_ENDS, last)
  best_effort('PEXPIREAT', COMPLETED, last)
  trim_completed(#by_end + 100)
end
return noted
