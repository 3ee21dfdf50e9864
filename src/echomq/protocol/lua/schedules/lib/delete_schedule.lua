-- Delete a schedule from one registry, and return whether it was there (protocol §9).
-- @include key_prefix
-- @include best_effort

local function delete_schedule(kind, name)
  local found = redis.call('ZREM', base .. kind, name) + redis.call('DEL', base .. kind .. ':' .. name) > 0
  if found then best_effort('ZREM', base .. 'metrics:blocked', name) end
  return found
end
