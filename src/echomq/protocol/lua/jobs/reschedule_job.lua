#!lua flags=allow-oom
-- reschedule job: give a delayed or retrying job another due time, and postpone its expiry by as much (protocol §5).
-- This is `job.reschedule()`. For the plain verb, which changes the score of any scheduled job, see reschedule.lua.
-- KEYS[1] -> row   KEYS[2] -> schedule
-- ARGV[1] -> id    ARGV[2] -> in | at   ARGV[3] -> ms
-- returns the new due time; 0 if the job is not scheduled, is in a wait or is a follower; ERR mode, ERR due
-- @include parse_due
-- @include read_row
-- @include best_effort
-- @include expiry
-- @include other_function
-- @include dedup_follower
-- @include record_failing
-- @include declined_job
-- @include wake

-- Workers read a first run's due time from the envelope's `at_ms` (protocol §13), and JSON's last member of a name
-- counts. Return the payload with `at_ms` as its last member before the expiry. A schedule's run keeps its `slot_ms`.
local function due_at(payload, due)
  local ending = string.match(string.sub(payload, -40), ',"expires_ms":%d+}$') or '}'
  local members = string.sub(payload, 1, -#ending - 1)
  local last, name = string.match(string.sub(members, -40), '(,"([%a_]+)":%d+)$')
  if not job_name(payload) or string.sub(payload, -1) ~= '}' or name == 'slot_ms' then return payload end
  if name == 'at_ms' then members = string.sub(members, 1, -#last - 1) end
  return members .. ',"at_ms":' .. due .. ending
end

local id, schedule = ARGV[1], base .. 'schedule'
local asked, refused = parse_due('reschedule job', ARGV[2], ARGV[3])
if not asked then return refused end
local row = read_row(id, 'waits', 'behind', 'follower', 'attempts', 'stalled', 'declined')
local waits, behind, follower, attempts, stalled, last_decline = unpack(row or {})
if not row or waits or behind or not redis.call('ZSCORE', schedule, id) then return 0 end
-- A follower passes its arguments and its due time to this job once. Let that happen now, or it would undo the move.
if follower then hold_follower(follower) end

local due = string.format('%.0f', math.max(asked, now))
local stored = redis.call('HGET', row_of(id), 'payload') or ''
-- The score of a declined job is the end of the decline's delay, and not the job's due time.
local declined = declined_job(id)
local expiry, postponed_by = expiry_of(stored), asked - (declined and declined.due_ms or redis.call('ZSCORE', schedule, id))
local payload = expiry and expiring_at(stored, expiry + postponed_by) or stored
-- After the first claim the envelope's due time is not used, and changing it would void the job's memo (protocol §15).
if attempts == '0' then payload = due_at(payload, due) end
if payload ~= stored then redis.call('HSET', row_of(id), 'payload', payload) end
redis.call('ZADD', schedule, 'XX', due, id)
redis.call('HSET', row_of(id), 'due_ms', due)
redis.call('HDEL', row_of(id), 'hours')
-- Drop the decline's token, so that no recall ends the new delay, even if its end is the same.
if last_decline then redis.call('HSET', row_of(id), 'declined', (string.gsub(last_decline, '^%d+', '0'))) end
-- The worker that delayed a stalled job ends that delay early unless the token has changed (protocol §12.5).
if stalled then best_effort('HINCRBY', row_of(id), 'attempts', 1) end
if best_effort('ZSCORE', base .. 'metrics:failing', id) then record_failing(id, tonumber(due)) end
wake_if_first(schedule, id)
return tonumber(due)
