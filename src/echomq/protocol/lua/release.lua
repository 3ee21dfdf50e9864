#!lua flags=allow-oom
-- release: make an active job pending again; attempts and failures are unchanged (protocol §5). A job cancelled
-- meanwhile becomes dead.
-- KEYS[1] -> row   KEYS[2] -> active   KEYS[3] -> pending
-- ARGV[1] -> id    ARGV[2] -> token    ARGV[3] -> base
-- returns 1; dead: it was cancelled; EMQSTALE job gone; EMQSTALE release token mismatch; EMQSTATE release not active
-- @include check_token
-- @include job_place
-- @include make_pending
-- @include check_types
-- @include move_to_dead
-- @include ceiling
local id = ARGV[1]
local row, stale = check_token('release', id, ARGV[2], 'group', 'cancel')
if not row then return stale end
if not redis.call('ZSCORE', base .. 'active', id) then return redis.error_reply('EMQSTATE release not active') end
check_types('pending')
check_lane_types(row[2])
local cancel_reason = row[3]
if cancel_reason then check_types('dead') end
local has_parent = cancel_reason and check_parent_types(id)
local opened = leave_place(id, row[2], 'active')
if cancel_reason then
  move_to_dead(id, cancel_reason, has_parent)
  wake_freed(1, opened)
  return 'dead'
end
wake_freed(1, opened + make_pending(id, row[2]))
return 1
