-- Check the token of a run that uses its memo (protocol §15). On success, return a list of the named fields, and the
-- run's standing (its status): {ms left of its lease, 1 if its worker is stopping, a cancel request or ''}. Otherwise
-- return nil and a refusal.
-- @include check_token
-- @include now

local function run_standing(id, token, ...)
  local row, stale = check_token('step', id, token, 'run', 'cancel', ...)
  if not row then return nil, stale end
  local _, run, cancel_request = unpack(row)
  local lease_ends = tonumber(redis.call('ZSCORE', base .. 'active', id) or nil) or now
  local standing = { math.max(lease_ends - now, 0), run == token .. ' stopping' and 1 or 0, cancel_request or '' }
  return { unpack(row, 4) }, standing
end
