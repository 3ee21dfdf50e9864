-- Delete a dead job; a parent that still waits for it dies (protocol §8). Returns false without writing if the parent
-- has a key of the wrong type.
-- @include delete_job

local function delete_dead_job(id)
  local types_ok, has_parent = pcall(check_parent_types, id)
  if not types_ok then return false end
  redis.call('ZREM', base .. 'dead', id)
  delete_job(id, has_parent and 'purged')
  return true
end
