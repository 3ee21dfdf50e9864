#!lua flags=allow-oom
-- decline: delay an active job that its worker cannot run, and list it for the workers that can (protocol §5). They end
-- the delay with recall.lua. The lists are hints: without them, the job still becomes pending when it is due.
-- KEYS[1] -> row   KEYS[2] -> active   KEYS[3] -> schedule
-- ARGV[1] -> id    ARGV[2] -> token    ARGV[3] -> delay ms   ARGV[4] -> 1 if the job's lane must wait for it, else 0
-- ARGV[5] -> the job's name   ARGV[6] -> the worker's digest if it lists that name as runnable, else ''
-- ARGV[7] -> if another live worker can run the job, the ms to add to the delay for each job in its list; else 0
-- ARGV[8] -> the job's claim time   ARGV[9] -> 1 to refund the rate limit
-- returns as delay.lua
-- @include put_off_job
local MAX_DELAY_MS, KEEP_MS, NOTICE_MS = 300000, 600000, 250
local id, token, digest, spacing = ARGV[1], ARGV[2], ARGV[6], tonumber(ARGV[7])
local row = read_row(id, 'declined', 'priority') or {}
local runnable_at, digests = string.match(row[1] or '', '^%d+ %d+ (%d+) ([%x,]*)$')
runnable_at, digests = runnable_at or '0', digests or ''
-- A caller that lacks the name may have found a worker which has already declined the job for its arguments. That must
-- not restart the limits of that worker, or a bad job would never die.
if spacing > 0 and (digest ~= '' or digests == '') then runnable_at = token end
-- The list's name has every digest that has declined the job, so two versions never pass a bad job back and forth.
if not string.find(digests, digest, 1, true) then digests = digests .. digest .. ',' end
local list = digests .. ':' .. ARGV[5]
local entries, lists = base .. 'declined:' .. list, base .. 'declined'

local due = now + tonumber(ARGV[3])
if spacing > 0 then
  -- Round up to a second, so that the jobs of a backlog become due in groups that share their round trips.
  due = math.ceil((due + math.min(spacing * (best_effort('ZCARD', entries) or 0), MAX_DELAY_MS)) / 1000) * 1000
end
local reply = put_off_job(id, token, due, ARGV[4] == '1', ARGV[8], ARGV[9] == '1')
if reply then return reply end
redis.call('HSET', KEYS[1], 'declined', string.format('%s %.0f %s %s', token, due, runnable_at, digests))

local function add_to_list()
  -- A job that ends without a recall leaves its entry behind. Checking two entries per new one bounds their number.
  for _, other in ipairs(redis.call('ZRANDMEMBER', entries, 2)) do
    if (best_effort('HGET', row_of(other), 'state') or 'dead') == 'dead' then redis.call('ZREM', entries, other) end
  end
  -- Sort by priority, and then in the order of the first claims, which keeps the turns of lanes.
  redis.call('ZADD', entries, 'NX', string.format('%.0f', now - 1e13 * (tonumber(row[2] or nil) or 0)), id)
  redis.call('PEXPIRE', entries, KEEP_MS)
  if math.abs(now - (tonumber(redis.call('ZSCORE', lists, list) or nil) or 0)) < NOTICE_MS then return end
  redis.call('ZREMRANGEBYSCORE', lists, '-inf', now - KEEP_MS)
  redis.call('ZADD', lists, now, list)
  redis.call('PEXPIRE', lists, KEEP_MS)
  redis.call('PUBLISH', base .. 'cancels', 'declined ' .. list)
end

pcall(add_to_list)
return 1
