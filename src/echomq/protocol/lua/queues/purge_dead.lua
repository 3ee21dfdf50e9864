#!lua flags=allow-oom
-- purge dead: delete these jobs if they are still dead (protocol §7, §8). A parent that still waits for one dies.
-- A job whose parent cannot be notified stays and is not counted.
-- For deleting by the queue's retention settings, see trim_dead.lua.
-- KEYS[1] -> dead
-- ARGV -> id ...
-- returns how many were purged
-- @include collect_garbage
-- @include delete_dead_job
collect_garbage(12)
local purged = 0
for _, id in ipairs(ARGV) do
  if redis.call('ZSCORE', base .. 'dead', id) and delete_dead_job(id) then purged = purged + 1 end
end
return purged
