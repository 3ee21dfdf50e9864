-- Delete a name from one registry, and return whether it was there (protocol §9).
-- @include key_prefix

local function delete_schedule(kind, name)
  return redis.call('ZREM', base .. kind, name) + redis.call('DEL', base .. kind .. ':' .. name) > 0
end
