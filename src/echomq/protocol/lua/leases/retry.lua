#!lua flags=allow-oom
-- retry: after a failed attempt, schedule the job again or make it dead (protocol §3, §5). A job that was cancelled
-- meanwhile becomes dead as cancelled.
-- To run a dead job again, see reprocess.lua.
-- KEYS[1] -> active   KEYS[2] -> schedule   KEYS[3] -> dead   KEYS[4] -> row
-- ARGV[1] -> id   ARGV[2] -> token   ARGV[3] -> delay ms   ARGV[4] -> max attempts   ARGV[5] -> error
-- ARGV[6] -> base (unused)
-- ARGV[7] -> id of the on_failure callback   ARGV[8] -> its payload   ARGV[9] -> its options   ARGV[10...] -> the same
--   for on_dead; these six optional, an empty id for none
-- ARGV[13] -> only for a job whose lane keeps its order: the time of the job's claim, or 1 if that is unknown. The job
--   then becomes pending at once, and its whole lane waits for the delay (protocol §6)
-- returns scheduled (attempts < max, not cancelled; also in an ordered lane) or dead; EMQSTALE job gone; EMQSTALE retry
--   token mismatch; EMQSTATE retry not active; ERR arity, ERR if delay or max is not an integer; EMQKIND for a callback
-- Each include is pasted in. key_prefix defines `base`, from KEYS[1], and every key is built from `base`.
-- parse_number defines MAX_INTEGER, and ceiling defines wake_freed.
-- @include check_shape
-- @include key_prefix
-- @include read_row
-- @include check_token
-- @include job_place
-- @include check_types
-- @include now
-- @include move_to_dead
-- @include parse_number
-- @include ceiling
-- @include enqueue_callback
-- @include dedup_follower
-- @include record_failing

-- Check everything before the first write, because a script that fails is not rolled back. There are 6, 12 or 13
-- arguments.
local wrong = check_shape('retry', 4, (#ARGV == 12 or #ARGV == 13) and #ARGV or 6)
if wrong then return wrong end
local delay, max = parse_number(ARGV[3]), parse_number(ARGV[4])
if not delay or now + delay > MAX_INTEGER then
  return redis.error_reply('ERR retry delay must be a non-negative integer')
end
if not max then return redis.error_reply('ERR retry max must be a non-negative integer') end
local refused = check_callbacks(7, 10)
if refused then return refused end
local id = ARGV[1]
local row, stale = check_token('retry', id, ARGV[2], 'group', 'failures', 'cancel', 'follower', 'waits')
if not row then return stale end
-- check_token returns `attempts` before the fields that it was asked for, and an absent field is false. `attempts`
-- counts the job's claims, and is its token. `failures` counts only the runs that failed. `group` is the id of the
-- job's lane. `follower` is a job that was sent with the same deduplication key during this run, and must run after it.
local attempts, group, failures, cancel_request, follower, waits = unpack(row)
-- The place is 'active', or 'pending' if the lease has expired and no other worker has claimed the job since.
local place = place_of(id, group)
if not place then return redis.error_reply('EMQSTATE retry not active') end
check_types('schedule', 'dead')
check_lane_types(group)
-- An app's worker decides by the job's failures, and passes as `max` the token for a death, or one more for a retry.
local again, cancel_reason = (tonumber(attempts) or 0) < max, nil
if again and cancel_request then
  again, cancel_reason = false, cancel_request
end
-- This is the function keep_place if the job is retried in an ordered lane, and otherwise nil.
local stay_in_lane
if again and group and ARGV[13] then
  -- Included inside this block so that only jobs in ordered lanes pay the cost of defining these functions.
  -- @include keep_place
  check_rule_types()
  stay_in_lane = keep_place
end
local has_parent = not again and check_parent_types(id)

-- The writes begin here. `opened` is how many jobs of the lane became claimable because this job has left.
local opened = leave_place(id, group, place)
redis.call('HSET', row_of(id), 'failures', string.format('%.0f', (tonumber(failures or nil) or 0) + 1))
if waits then
  -- The job is one that resumes, and `waits` names the sleep, signal or children that it waited for before this run.
  -- Record that wait as over. A run does that when it loads its memo (its recorded steps), but this run failed before
  -- loading it (protocol §15).
  -- The include is inside this block so that jobs without a wait avoid the cost of defining the functions.
  -- @include memo
  close_wait(id, waits)
end
if stay_in_lane then
  redis.call('HSET', row_of(id), 'last_error', ARGV[5])
  -- ' retry' is appended to the lane's record of its wait, to say why the lane waits.
  opened = stay_in_lane(id, group, now + delay, ' retry', opened, ARGV[13])
  record_failing(id, now + delay)
elseif again then
  redis.call('HSET', row_of(id), 'state', 'scheduled', 'last_error', ARGV[5], 'due_ms', string.format('%.0f', now + delay))
  redis.call('ZADD', base .. 'schedule', now + delay, id)
  record_failing(id, now + delay)
else
  -- If the job's `expires` passed while it waited for a retry, keep the previous attempt's error in the reason.
  local before = string.find(ARGV[5], '^expired: ') and redis.call('HGET', row_of(id), 'last_error')
  local reason = before and ARGV[5] .. '; before that it failed with ' .. before or ARGV[5]
  -- If a cancelled job would have died anyway, keep its error after the request's reason.
  if cancel_request and not string.find(reason, '^cancelled') then reason = cancel_request .. ', after ' .. reason end
  -- If no on_dead callback came with this call, move_to_dead lists the job in `owed`, for a worker to enqueue one.
  move_to_dead(id, cancel_reason or reason, has_parent, (ARGV[10] or '') ~= '')
  if not cancel_request then enqueue_callback(10) end
end
enqueue_callback(7)
-- One job fewer is active, which may let another start under the queue's concurrency limit.
if place == 'active' then wake_freed(1, opened) end
if not again then return 'dead' end
-- If this retry is now the earliest scheduled job, an idle worker must set its timer again.
wake_if_first(base .. 'schedule', id)
-- The follower goes on waiting, and may pass its newer arguments to this job: see dedup_follower.lua. When a job dies,
-- move_to_dead releases its follower instead.
if follower then hold_follower(follower) end
return 'scheduled'
