#!lua flags=allow-oom
-- renew leases: extend the leases of active jobs, lock them for two lease periods and return their cancel requests
-- (protocol §2, §3, §7).
-- Workers use this. extend.lua and extend_many.lua only move the deadlines.
-- KEYS[1] -> active
-- ARGV[1] -> base (unused)   ARGV[2] -> lease ms
-- ARGV[3] -> field, to also set the row's `lock` field if the server supports hash-field TTL; or `by ` and
--   the worker's name, to also lose the jobs that another worker runs under the same token; or ''
-- then id, token per job
-- returns {ids that were not extended: stale, not active or gone}, {id, reason of each job with a cancel request},
--   and with a worker's name {those of the first ids whose claims the server has lost};
--   ERR lease, ERR arity, before the first write
-- @include lease
-- @include check_shape
-- @include read_row
-- @include same_token
local wrong = check_list_shape('keep', 3, 2)
if wrong then return wrong end
local deadline, refused = lease_until('keep', ARGV[2])
if not deadline then return refused end
-- Servers accept no field expiry beyond 2^46 ms.
local two_leases = string.format('%.0f', math.min(2 * (deadline - now), 70368744177664))
local lost, cancelled, forgotten, worker = {}, {}, {}, string.match(ARGV[3], '^by (.*)')
for i = 4, #ARGV, 2 do
  local id, token = ARGV[i], ARGV[i + 1]
  local row = read_row(id, 'attempts', 'cancel', 'started')
  local attempts, cancel_request, started = unpack(row or {})
  if not row then
    -- @include count_missing
    count_missing(redis.call('ZREM', KEYS[1], id))
  end
  if worker and row and (runs_elsewhere(started, token, worker) or (tonumber(attempts or nil) or 0) < tonumber(token))
  then
    lost[#lost + 1], forgotten[#forgotten + 1] = id, id
  elseif row and attempts == token and redis.call('ZSCORE', KEYS[1], id) then
    redis.call('ZADD', KEYS[1], 'XX', deadline, id)
    redis.call('SET', row_of(id) .. ':lock', token, 'PX', two_leases)
    if ARGV[3] == 'field' then
      redis.call('HSET', row_of(id), 'lock', token)
      if redis.pcall('HPEXPIRE', row_of(id), two_leases, 'FIELDS', 1, 'lock').err then
        redis.call('HDEL', row_of(id), 'lock')
      end
    end
    if cancel_request then
      cancelled[#cancelled + 1] = id
      cancelled[#cancelled + 1] = cancel_request
    end
  else
    lost[#lost + 1] = id
  end
end
return { lost, cancelled, worker and forgotten }
