#!lua flags=allow-oom
-- lapsed requeue or dead: for each expired lease, count a stall and requeue the job, or make it dead if it reached
-- max_stalled or was cancelled (protocol §5). If a key of the wrong type prevents that, the job stays active with no
-- stall counted, and the other jobs are still handled.
-- Workers use this, and not lapsed_requeue_uncounted.lua or lapsed_requeue_one_lane.lua.
-- KEYS[1] -> active   KEYS[2] -> pending   KEYS[3] -> dead
-- ARGV[1] -> base (unused)   ARGV[2] -> max_stalled   ARGV[3] -> limit   ARGV[4] -> the name of a worker, optional
-- Optional, from consumers (§12.5):
-- ARGV[5] -> maximum stalls while running alone, or 0 to ignore the marks of mark_lapse_cause.lua
-- ARGV[6] -> grace period ms   ARGV[7] -> lease ms   then id, token per job of the caller whose lease is to be renewed
-- returns {recovered ids, dead ids, 1 if the worker is not registered or else 0, {id, reason, ...} of the dead jobs
--   that were cancelled, the number of grace periods granted if ARGV[5] is given};
--   ERR if max or limit is not a positive integer
-- @include job_place
-- @include make_pending
-- @include each_lapsed_lease
-- @include move_to_dead
-- @include parse_number
-- @include ceiling
-- @include failed_attempts
local max, limit = parse_number(ARGV[2]), parse_number(ARGV[3])
if not max or max < 1 then return redis.error_reply('ERR sweep max_stalled must be a positive integer') end
if not limit or limit < 1 then return redis.error_reply('ERR sweep limit must be a positive integer') end
check_types('pending', 'dead')
local recovered, dead, cancelled, claimable = {}, {}, {}, 0
local max_alone, reprieve, lease = tonumber(ARGV[5] or 0), tonumber(ARGV[6] or 0), tonumber(ARGV[7] or 0)
local reprieved = 0

local function deadline_in(ms) return string.format('%.0f', math.min(now + ms, MAX_INTEGER)) end

-- Renew the caller's own leases even if they have not expired yet. Once they have, another worker may sweep first.
for i = 8, #ARGV, 2 do
  local id, token = ARGV[i], ARGV[i + 1]
  local row = read_row(id, 'attempts')
  if row and row[1] == token then redis.call('ZADD', base .. 'active', 'XX', 'GT', deadline_in(lease), id) end
end

each_lapsed_lease(limit, function(id, group, stalled, cancel_reason)
  local token, run, reprieved_until, alone = unpack(read_row(id, 'attempts', 'run', 'reprieve', 'stalled_alone'))
  local marked_token, mark = string.match(run or '', '^(%d+) (%a+)$')
  if max_alone == 0 or marked_token ~= token then mark = nil end
  -- Before counting a stall, extend the expired lease once by a grace period, so that its worker can still renew it
  -- after an outage. The job gets another grace period only if the lease has been renewed since the last one.
  if reprieve > 0 and mark ~= 'crashed'
    and tonumber(reprieved_until or nil) ~= tonumber(redis.call('ZSCORE', base .. 'active', id)) then
    local deadline = deadline_in(reprieve)
    redis.call('ZADD', base .. 'active', 'XX', deadline, id)
    reprieved = reprieved + 1
    return redis.call('HSET', row_of(id), 'reprieve', deadline)
  end
  local counts, was_alone = mark ~= 'stopping', mark == 'alone' or mark == 'crashed'
  local lapses = (tonumber(stalled or nil) or 0) + 1
  -- Count the stalls that happened while the job ran in a process by itself. The stored count, `stalled_alone`, is
  -- ignored if the row has no `stalled`: retrying a dead job clears `stalled`, and that must reset both counts.
  local lapses_alone = (stalled and tonumber(alone or nil) or 0) + 1
  local dies = cancel_reason or (counts and lapses >= max) or (was_alone and lapses_alone >= max_alone)
  local types_ok, has_parent = true, nil
  if dies then types_ok, has_parent = pcall(check_parent_types, id) end
  if not types_ok then return false end
  if run or reprieved_until then redis.call('HDEL', row_of(id), 'run', 'reprieve') end
  if alone and not stalled then redis.call('HDEL', row_of(id), 'stalled_alone') end
  if counts then redis.call('HSET', row_of(id), 'stalled', string.format('%.0f', lapses)) end
  if counts and token and max_alone > 0 then add_failed_attempt(id, token) end
  if was_alone then redis.call('HSET', row_of(id), 'stalled_alone', string.format('%.0f', lapses_alone)) end
  claimable = claimable + leave_place(id, group, 'active')
  if dies then
    move_to_dead(id, cancel_reason or 'stalled', has_parent)
    dead[#dead + 1] = id
    if cancel_reason then cancelled[#cancelled + 1], cancelled[#cancelled + 2] = id, cancel_reason end
  else
    claimable = claimable + make_pending(id, group)
    recovered[#recovered + 1] = id
  end
end)
wake_freed(#recovered + #dead, claimable)
local unknown = (ARGV[4] or '') ~= '' and best_effort('ZSCORE', base .. 'workers', ARGV[4]) == false
return { recovered, dead, unknown and 1 or 0, cancelled, ARGV[5] and reprieved }
