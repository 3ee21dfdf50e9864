-- If the job `holder` was cancelled or has expired, record that the job `id` takes its own id, and return true. The
-- holder then never runs again (protocol §7).
-- @include dedup_key_holder
-- @include withdrawal

local function replace_withdrawn(holder, id)
  local state, last_error = unpack(read_row(holder, 'state', 'last_error') or {})
  if state == 'dead' then
    if not withdrawal(last_error) then return false end
  elseif state and (live_state(holder) or 'cancelling') == 'cancelling' then
    -- An expired job is dead only at its next claim. Without this request, rescheduling it would revive it.
    redis.call('HSETNX', row_of(holder), 'cancel', 'expired: another job has taken its own id')
  else
    return false
  end
  redis.call('HSET', row_of(holder), 'replaced_by', id)
  return true
end
