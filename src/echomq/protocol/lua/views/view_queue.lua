#!lua flags=no-writes
-- view queue: read a queue's counts, earliest entries and settings atomically (protocol §7).
-- KEYS[1] -> any key of the queue
-- ARGV[1] -> for how many ms after its last heartbeat a worker counts as alive
-- ARGV[2] -> for how many ms it counts as alive regardless of its lease
-- ARGV[3] -> lease ms for workers that report none
-- returns now ms; the sizes of pending (flat), active, schedule, dead, repeat, cron; the completed and failed counts;
--   the lengths of flow:outbox, flow:rejected; the total entries of ring, paused and glimit; the numbers of live and of
--   registered workers; the number of expired leases; the jobs started in the current rate window, and the ms until it
--   ends; the oldest flat id and the earliest scheduled id or ''; the first score of active, schedule, repeat, cron or
--   ''; the size of metrics:failing; head_times of pending; 1 if every live worker is stuck; the size of flow:parents;
--   the unexpired entries of completed:ends; the cancelled count; the due entries of metrics:blocked; the number of due
--   jobs and schedules; the number of flows and callbacks that a worker must finish; then field, value ... of meta.
--   Here cron includes plans.
-- @include now
-- @include key_prefix
-- @include best_effort
-- @include head_times
local out = { now }

local function add(value) out[#out + 1] = value end

for _, name in ipairs({ 'pending', 'active', 'schedule', 'dead', 'repeat', 'cron' }) do
  add(redis.call('ZCARD', base .. name))
end
out[#out] = out[#out] + redis.call('ZCARD', base .. 'plans')
for _, name in ipairs({ 'completed', 'failed' }) do
  add(tonumber(redis.call('HGET', base .. 'metrics:' .. name, 'count') or nil) or 0)
end
for _, name in ipairs({ 'outbox', 'rejected' }) do add(redis.call('LLEN', base .. 'flow:' .. name)) end
add(redis.call('LLEN', base .. 'ring') + redis.call('SCARD', base .. 'paused') + redis.call('HLEN', base .. 'glimit'))
-- A worker with active jobs and no heartbeat for longer than a lease does not count as alive, since other workers may
-- take its jobs. Neither does an entry that another client left with a score far in the future.
local alive = redis.call('ZCOUNT', base .. 'workers', now - tonumber(ARGV[1]), now + tonumber(ARGV[1]))
local quiet = { base .. 'workers', now - tonumber(ARGV[1]), now - tonumber(ARGV[2]), 'BYSCORE', 'WITHSCORES' }
local found = tonumber(ARGV[1]) > tonumber(ARGV[2]) and redis.call('ZRANGE', unpack(quiet)) or {}
for i = 1, #found, 2 do
  local read, info = pcall(cjson.decode, redis.call('HGET', base .. 'workers:info', found[i]) or '')
  if read and type(info) == 'table' and type(info.in_hand) == 'number' and info.in_hand > 0 then
    local lease = type(info.lease_ms) == 'number' and info.lease_ms or tonumber(ARGV[3])
    if now - tonumber(found[i + 1]) > lease then alive = alive - 1 end
  end
end
add(alive)

-- Whether every live worker is stuck. Stops at the first one that is not, and decodes only the few heartbeats that
-- mention `stuck`.
local function all_stuck()
  if alive < 1 then return false end
  local recent = redis.call('ZRANGE', base .. 'workers', now - tonumber(ARGV[1]), now + tonumber(ARGV[1]), 'BYSCORE')
  local others = 0
  for _, name in ipairs(recent) do
    local text, read, info = best_effort('HGET', base .. 'workers:info', name) or '', false, nil
    if string.find(text, '"stuck"', 1, true) then read, info = pcall(cjson.decode, text) end
    if not (read and type(info) == 'table' and info.stuck == true) then others = others + 1 end
    if others > #recent - alive then return false end
  end
  return true
end

add(redis.call('ZCARD', base .. 'workers'))
add(redis.call('ZCOUNT', base .. 'active', '-inf', now))
add(tonumber(redis.call('GET', base .. 'limiter') or nil) or 0)
add(math.max(redis.call('PTTL', base .. 'limiter'), 0))
local times, oldest = head_times(base .. 'pending', 50, out[2])
add(oldest)
add(redis.call('ZRANGE', base .. 'schedule', 0, 0)[1] or '')
for _, name in ipairs({ 'active', 'schedule', 'repeat', 'cron' }) do
  add(redis.call('ZRANGE', base .. name, 0, 0, 'WITHSCORES')[2] or '')
end
local plan = redis.call('ZRANGE', base .. 'plans', 0, 0, 'WITHSCORES')[2]
if plan and (out[#out] == '' or tonumber(plan) < tonumber(out[#out])) then out[#out] = plan end
add(best_effort('ZCARD', base .. 'metrics:failing') or 0)
add(times)
add(all_stuck() and 1 or 0)
add(best_effort('ZCARD', base .. 'flow:parents') or 0)
add(best_effort('ZCOUNT', base .. 'completed:ends', now, '+inf') or 0)
add(tonumber(redis.call('HGET', base .. 'metrics:failed', 'cancelled') or nil) or 0)

local function due_in(name) return best_effort('ZCOUNT', base .. name, '-inf', now) or 0 end

add(due_in('metrics:blocked'))
add(due_in('schedule') + due_in('repeat') + due_in('cron') + due_in('plans'))
add(due_in('flow:backup') + (best_effort('LLEN', base .. 'flow:adding') or 0) + (best_effort('LLEN', base .. 'owed') or 0))
for _, each in ipairs(redis.call('HGETALL', base .. 'meta')) do add(each) end
return out
