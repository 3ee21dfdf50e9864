#!lua flags=allow-oom
-- purge own ids: delete those of these own ids' keys whose job has neither a row nor a result (protocol §7). Such an
-- own id is already free, so this only frees memory.
-- KEYS[1] -> any key of the queue
-- ARGV -> own id ...
-- returns how many keys were deleted
-- @include best_effort
-- @include id_is_taken
local purged = 0
for _, text in ipairs(ARGV) do
  local key = base .. 'id:' .. text
  local id = best_effort('GET', key)
  if id and not id_is_taken(id) then purged = purged + redis.call('UNLINK', key) end
end
return purged
