-- Check the token of a run that uses its memo, and its last write, which the arguments from `at` on name (protocol §15).
-- On success, return the row, which has `memo` and `runs` at the indexes 4 and 5 and the named fields from 6 on, and the
-- run's standing (its status): {ms left of its lease, 1 if its worker is stopping, a cancel request or ''}. Otherwise
-- return nil and a refusal.
-- @include check_token
-- @include last_write
-- @include now

local function run_standing(id, token, at, ...)
  local row, stale = check_token('step', id, token, 'run', 'cancel', 'memo', 'runs', ...)
  if not row then return nil, stale end
  if has_lost_write(id, row[4], row[5], ARGV[at], ARGV[at + 1], ARGV[at + 2]) then
    return nil, redis.error_reply('EMQSTALE step write lost')
  end
  local lease_ends = tonumber(redis.call('ZSCORE', base .. 'active', id) or nil) or now
  return row, { math.max(lease_ends - now, 0), row[2] == token .. ' stopping' and 1 or 0, row[3] or '' }
end
