#!lua flags=allow-oom
-- make due for tests: atomically move all scheduled jobs, schedules, and lanes' rests and starts earlier by a time span
-- (protocol §9).
-- KEYS[1] -> schedule   KEYS[2] -> repeat   KEYS[3] -> cron
-- ARGV[1] -> span ms   ARGV[2...] -> the full names of deduplication keys, whose throttle windows also end earlier
-- returns how many moved in each set of jobs or schedules
-- invariant: order is kept, and paused or ended schedules stay paused or ended. In a schedule's record only `ended_ms`
--   changes. In job rows, the only fields that change are `due`, `latest`, a waiting parent's `at`, and the `due_ms` of
--   a job in a wait, even if that job is dead (protocol §15).
-- @include key_prefix
-- @include wake
-- @include lane_wait
local span, moved = tonumber(ARGV[1]), {}
local waiting = { base .. 'schedule', base .. 'repeat', base .. 'cron', base .. 'plans', base .. 'resting' }
for _, key in ipairs(waiting) do redis.call('ZCARD', key) end
for place, key in ipairs(waiting) do
  local members = redis.call('ZRANGE', key, 0, -1, 'WITHSCORES')
  local batch, count = {}, 0
  for i = 1, #members, 2 do
    local score = tonumber(members[i + 1])
    local record = place == 4 and key .. ':' .. members[i]
    if record and best_effort('HGET', record, 'ended_ms') then best_effort('HINCRBY', record, 'ended_ms', '-' .. ARGV[1]) end
    if score < 2 ^ 53 then
      batch[#batch + 1], batch[#batch + 2] = string.format('%.17g', score - span), members[i]
      count = count + 1
      for _, field in ipairs(place == 1 and { 'due', 'latest' } or {}) do
        local row = base .. 'job:' .. members[i]
        if best_effort('HGET', row, field) then best_effort('HINCRBY', row, field, '-' .. ARGV[1]) end
      end
    end
    if #batch >= 1000 or (i == #members - 1 and #batch > 0) then
      redis.call('ZADD', key, 'XX', unpack(batch))
      batch = {}
    end
  end
  moved[place] = count
end
for _, set in ipairs({ 'schedule', 'dead' }) do
  for _, id in ipairs(best_effort('ZRANGE', base .. set, 0, -1) or {}) do
    local row = base .. 'job:' .. id
    if best_effort('HEXISTS', row, 'waits') == 1 then best_effort('HINCRBY', row, 'due_ms', '-' .. ARGV[1]) end
  end
end
for _, id in ipairs(best_effort('ZRANGE', base .. 'flow:parents', 0, -1) or {}) do
  if best_effort('HEXISTS', base .. 'job:' .. id, 'at') == 1 then best_effort('HINCRBY', base .. 'job:' .. id, 'at', '-' .. ARGV[1]) end
end

-- Correct the ordered lanes that wait for a job. Such a wait ends when the job is due or when it expires, whichever is
-- first. The wait was moved earlier along with all other lane rests, but a job's expiry does not move. So if the wait
-- ended at the expiry, move its end back there, or to the job's new due time if that is earlier.
for _, group in ipairs(redis.call('ZRANGE', base .. 'resting', 0, -1)) do
  local id, ends = lane_wait(group)
  local due = id and tonumber(best_effort('HGET', base .. 'job:' .. id, 'due_ms') or nil)
  if due then
    if due - span > ends then move_lane_wait(group, id, math.min(due - span, ends + span)) end
    redis.call('HSET', base .. 'job:' .. id, 'due_ms', string.format('%.0f', math.max(due - span, now)))
  end
end

for _, group in ipairs(best_effort('ZRANGE', base .. 'lanes:starts', 0, -1) or {}) do
  local key = base .. 'g:' .. group .. ':starts'
  local starts = best_effort('LRANGE', key, 0, -1) or {}
  for _, start in ipairs(starts) do redis.call('RPUSH', key, string.format('%.0f', (tonumber(start) or 0) - span)) end
  if starts[1] then redis.call('LTRIM', key, #starts, -1) end
  redis.call('ZINCRBY', base .. 'lanes:starts', '-' .. ARGV[1], group)
end

for i = 2, #ARGV do
  if string.find(best_effort('GET', ARGV[i]) or '', ':%d+$') then
    redis.call('PEXPIRE', ARGV[i], string.format('%.0f', redis.call('PTTL', ARGV[i]) - span))
  end
end
local rests = table.remove(moved)
if rests + moved[1] + moved[2] + moved[3] + moved[4] > 0 then wake(1) end
return moved
