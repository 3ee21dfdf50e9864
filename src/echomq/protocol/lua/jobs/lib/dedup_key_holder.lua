-- Find the job that holds a deduplication key (protocol §7).
-- @include read_row
-- @include now
-- @include expiry

-- Return the state of a job that is running or may still run, with 'cancelling' for an active job that was asked to
-- stop. A flow's parent, or a job that has recorded a step or wait (protocol §15), counts as active because it cannot
-- take new arguments.
-- For a job that will not run, return three values: nil, whether the job expired without having run, and the job's
-- predecessor if it is a follower.
local function live_state(id)
  local row = read_row(id, 'state', 'cancel', 'payload', 'failures', 'last_error', 'behind', 'due', 'reached', 'expires_in')
  if not row then return nil end
  local state, cancel_request, payload, failures, last_error, behind, follower_due, reached, expires_in = unpack(row)
  if state == 'active' then return cancel_request and 'cancelling' or 'active' end
  if state == 'dead' then return nil, not failures and string.find(last_error or '', '^expired: ') end
  if cancel_request then return nil end
  if reached or state == 'awaiting_children' then return 'active' end
  -- A follower's time to expire has yet to begin.
  local expiry = not (behind and expires_in) and tonumber(expiry_of(payload) or nil)
  local due = expiry and tonumber(follower_due or redis.call('ZSCORE', base .. 'schedule', id) or nil)
  if expiry and expiry < math.max(now, due or 0) then return nil, not failures, behind end
  return redis.call('EXISTS', row_of(id) .. ':dependencies') == 1 and 'active' or state or 'pending'
end

-- Return the id and the live_state of the job that holds a deduplication key, or nil if the key is free.
-- A throttle key has the value `<id>:<window ms>`, and stays held until its window ends, even if the job ends first.
-- For such a key, the window is returned as a third value, and the state is nil if the job has ended.
-- If `prefix` is 'last:', look up the newest job sent with throttle_replace instead. That job may still be unfinished
-- after the window has ended.
local function dedup_key_holder(key, prefix)
  local value = redis.call('GET', base .. (prefix or 'de:') .. key)
  if not value then return nil end
  local id, window = string.match(value, '^(%w+):(%d+)$')
  local state, never_ran, before = live_state(id or value)
  if state or (window and not never_ran) then return id or value, state, window end
  state = before and live_state(before)
  if state then return before, state end
end
