#!lua flags=allow-oom
-- retry: after a failed attempt, schedule the job again or make it dead (protocol §3, §5). A job that would be retried
-- but was cancelled meanwhile becomes dead as cancelled.
-- To run a dead job again, see reprocess.lua.
-- KEYS[1] -> active   KEYS[2] -> schedule   KEYS[3] -> dead   KEYS[4] -> row
-- ARGV[1] -> id   ARGV[2] -> token   ARGV[3] -> delay ms   ARGV[4] -> max   ARGV[5] -> error   ARGV[6] -> base
-- ARGV[7] -> id of the on_failure callback   ARGV[8] -> its payload   ARGV[9] -> its options   ARGV[10...] -> the same
--   for on_dead; these six optional, an empty id for none
-- ARGV[13] -> optional, 1 or the job's claim time: if the job has a lane, it becomes pending at once, and the lane
--   waits for the delay (protocol §6)
-- returns scheduled (attempts < max, not cancelled) or dead; EMQSTALE job gone; EMQSTALE retry token mismatch;
--   EMQSTATE retry not active; ERR arity, ERR if delay or max is not an integer; EMQKIND for a callback
-- @include check_shape
-- @include check_token
-- @include job_place
-- @include check_types
-- @include move_to_dead
-- @include parse_number
-- @include ceiling
-- @include enqueue_callback
-- @include dedup_follower
-- @include record_failing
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
local group = row[2]
local place = place_of(id, group)
if not place then return redis.error_reply('EMQSTATE retry not active') end
check_types('schedule', 'dead')
check_lane_types(group)
local again, cancel_reason = (tonumber(row[1]) or 0) < max, nil
if again and row[4] then
  again, cancel_reason = false, row[4]
end
local stay_in_lane
if again and group and ARGV[13] then
  -- Included inside this block so that only jobs in ordered lanes pay the cost of defining these functions.
  -- @include keep_place
  check_rule_types()
  stay_in_lane = keep_place
end
local has_parent = not again and check_parent_types(id)
local opened = leave_place(id, group, place)
local failures = string.format('%.0f', (tonumber(row[3] or nil) or 0) + 1)
redis.call('HSET', row_of(id), 'failures', failures)
if row[6] then
  -- Record the job's last wait (a sleep, signal or gather) as over. Loading the memo normally does that, but this run
  -- failed before it got that far (protocol §15).
  -- The include is inside this block so that jobs without a wait avoid the cost of defining the functions.
  -- @include memo
  close_wait(id, row[6])
end
if stay_in_lane then
  redis.call('HSET', row_of(id), 'last_error', ARGV[5])
  opened = stay_in_lane(id, group, now + delay, ' retry', opened, ARGV[13])
  record_failing(id, now + delay)
elseif again then
  redis.call('HSET', row_of(id), 'state', 'scheduled', 'last_error', ARGV[5], 'due_ms', string.format('%.0f', now + delay))
  redis.call('ZADD', base .. 'schedule', now + delay, id)
  record_failing(id, now + delay)
else
  -- If a job expired while waiting for a retry, keep the previous attempt's error in the reason.
  local before = string.find(ARGV[5], '^expired: ') and redis.call('HGET', row_of(id), 'last_error')
  local reason = before and ARGV[5] .. '; before that it failed with ' .. before or ARGV[5]
  move_to_dead(id, cancel_reason or reason, has_parent, (ARGV[10] or '') ~= '')
  enqueue_callback(10)
end
enqueue_callback(7)
if place == 'active' then wake_freed(1, opened) end
if not again then return 'dead' end
wake_if_first(base .. 'schedule', id)
if row[5] then hold_follower(row[5]) end
return 'scheduled'
