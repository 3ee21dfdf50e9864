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
  if row[1] == 'active' then return row[2] and 'cancelling' or 'active' end
  if row[1] == 'dead' then return nil, not row[4] and string.find(row[5] or '', '^expired: ') end
  if row[2] then return nil end
  if row[8] or row[1] == 'awaiting_children' then return 'active' end
  local expiry = not (row[6] and row[9]) and tonumber(expiry_of(row[3]) or nil) -- a follower's has yet to begin
  local due = expiry and tonumber(row[7] or redis.call('ZSCORE', base .. 'schedule', id) or nil)
  if expiry and expiry < math.max(now, due or 0) then return nil, not row[4], row[6] end
  return redis.call('EXISTS', row_of(id) .. ':dependencies') == 1 and 'active' or row[1] or 'pending'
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
