#!lua flags=allow-oom
-- remove: delete a job in any state, with its subkeys; its parent is notified that it died (protocol §7, §8).
-- To keep it as a dead job instead, see cancel_job.lua.
-- KEYS[1] -> row   KEYS[2] -> pending   KEYS[3] -> active   KEYS[4] -> schedule   KEYS[5] -> dead   KEYS[6] -> de:<key>
-- ARGV[1] -> id    ARGV[2] -> deduplication key or ''
-- returns 1; -1 no row; EMQLOCK job is locked while a worker holds it
-- @include job_place
-- @include check_types
-- @include delete_job
-- @include ceiling
-- @include dedup_key_free
local id = ARGV[1]
local row = read_row(id, 'state', 'group', 'lock')
local _, group, lock = unpack(row or {})
if not row then
  check_types('pending', 'active', 'schedule', 'dead')
  for _, set in ipairs({ 'pending', 'active', 'schedule', 'dead' }) do redis.call('ZREM', base .. set, id) end
  return -1
end
if locked(id, lock) then return redis.error_reply('EMQLOCK job is locked') end
check_types('schedule', 'dead')
check_lane_types(group)
local has_parent = check_parent_types(id)
local place = place_of(id, group)
local opened = place and leave_place(id, group, place)
redis.call('ZREM', base .. 'schedule', id)
redis.call('ZREM', base .. 'dead', id)
if ARGV[2] ~= '' then free_dedup_key(id, ARGV[2]) end
delete_job(id, has_parent and 'removed')
if place == 'active' then wake_freed(1, opened) end
return 1
