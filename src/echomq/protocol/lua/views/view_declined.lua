#!lua flags=no-writes
-- view declined: count the jobs that wait because a worker has declined them (protocol §5, §7). If the lists have
-- over 200 entries together, the counts are estimated from a sample of that size, with at least one entry of each list.
-- KEYS[1] -> declined
-- returns how many of the jobs are in `schedule`; how many could start under the pauses and limits of their lanes; and
--   the id and the due time of the longest-waiting job that could start, or '' and 0
-- @include now
-- @include best_effort
-- @include declined_job
-- @include lane_wait
-- @include lane_rate_room
-- @include sorts_before
local SAMPLE, MAX_LISTS = 200, 1000
local scheduled, lanes, counted = 0, {}, {}

local function keep_oldest(jobs, id, due_ms)
  if due_ms < jobs.due_ms or (due_ms == jobs.due_ms and sorts_before(id, jobs.oldest)) then
    jobs.oldest, jobs.due_ms = id, due_ms
  end
end

-- Count a job `weight` times, unless its delay is over: then it counts as due or pending.
local function count_job(id, weight)
  local job = not counted[id] and declined_job(id)
  if not job then return end
  local awaited, delay_ends = id, job.delay_ends
  if not delay_ends then awaited, delay_ends = lane_wait(job.group) end
  if awaited ~= id or delay_ends <= now then return end
  local lane = lanes[job.group or ''] or { jobs = 0, due_ms = math.huge }
  lanes[job.group or ''], counted[id] = lane, true
  lane.jobs, lane.waits_for_job = lane.jobs + weight, lane.waits_for_job or not job.delay_ends
  keep_oldest(lane, id, job.due_ms)
  if job.delay_ends then scheduled = scheduled + weight end
end

local function count_list(entries, size, total)
  local sample = math.min(math.ceil(SAMPLE * size / total), size)
  for _, id in ipairs(redis.call('ZRANDMEMBER', entries, sample)) do count_job(id, size / sample) end
  if sample == size then return end
  -- A sample may miss the oldest job, which is usually the first.
  for _, id in ipairs(redis.call('ZRANGE', entries, 0, math.floor(4 * size / total))) do count_job(id, 0) end
end

local function lane_room(group, lane)
  if redis.call('SISMEMBER', base .. 'paused', group) == 1 then return 0 end
  local limit = redis.call('HGET', base .. 'glimit', group)
  if not limit or lane.waits_for_job then return lane.jobs end
  if (tonumber(redis.call('ZSCORE', base .. 'resting', group) or nil) or 0) > now then return 0 end
  local room = (tonumber(limit) or math.huge) - (tonumber(redis.call('HGET', base .. 'gactive', group) or nil) or 0)
  local rate = rate_in_force(group, unpack(redis.call('HMGET', base .. 'lanes:rules', group .. ':rate', group)))
  return within_rate(rate, math.max(math.min(lane.jobs, room), 0))
end

local lists, sizes, total = best_effort('ZRANGE', base .. 'declined', 0, MAX_LISTS - 1, 'REV') or {}, {}, 0
for i, list in ipairs(lists) do
  sizes[i] = best_effort('ZCARD', base .. 'declined:' .. list) or 0
  total = total + sizes[i]
end
for i, list in ipairs(lists) do
  if sizes[i] > 0 then pcall(count_list, base .. 'declined:' .. list, sizes[i], total) end
end

local servable, first = 0, { oldest = '', due_ms = math.huge }
for group, lane in pairs(lanes) do
  lane.jobs = math.max(lane.jobs, 1)
  local room = group == '' and lane.jobs or lane_room(group, lane)
  servable = servable + room
  if room > 0 then keep_oldest(first, lane.oldest, lane.due_ms) end
end
return { math.floor(scheduled + 0.5), math.floor(servable + 0.5), first.oldest, servable > 0 and first.due_ms or 0 }
