-- A dead job is withdrawn if it was cancelled or has expired, or died of a child that is withdrawn (protocol §7).
-- Return 'cancelled' or 'expired' if a job that died for this reason is withdrawn. Otherwise it has failed.
local function withdrawal(reason)
  local cause_at, next_at = 1, reason and 1
  while next_at do
    cause_at = next_at
    next_at = string.match(reason, '^child JOB%w+ failed: ()', cause_at)
      or string.match(reason, '^discarded: ()child JOB', cause_at)
  end
  return reason and (string.match(reason, '^cancelled', cause_at) or string.match(reason, '^(expired): ', cause_at))
end
