-- Remove a job from `active`, so that the caller can add it to `set` (protocol §5). On success, returns nil, the job's
-- group and how many of its lane's jobs became claimable. Otherwise returns the script's reply: a refusal, or 'dead' if
-- the job was cancelled in the meantime.
-- @include check_token
-- @include job_place
-- @include check_types
-- @include move_to_dead
-- @include ceiling

local function hand_back(verb, id, token, set)
  local row, stale = check_token(verb, id, token, 'group', 'cancel')
  if not row then return stale end
  local _, group, cancel_reason = unpack(row)
  if not redis.call('ZSCORE', base .. 'active', id) then return redis.error_reply('EMQSTATE ' .. verb .. ' not active') end
  check_types(set)
  check_lane_types(group)
  if cancel_reason then check_types('dead') end
  local has_parent = cancel_reason and check_parent_types(id)
  local opened = leave_place(id, group, 'active')
  if not cancel_reason then return nil, group, opened end
  move_to_dead(id, cancel_reason, has_parent)
  wake_freed(1, opened)
  return 'dead'
end
