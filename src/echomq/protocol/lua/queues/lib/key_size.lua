-- Return a key's type, and its size if it has one of the types that queues use (protocol §2).
local SIZE_COMMANDS = { string = 'STRLEN', hash = 'HLEN', set = 'SCARD', list = 'LLEN', zset = 'ZCARD' }

local function type_and_size(key)
  local kind = redis.call('TYPE', key).ok
  return kind, SIZE_COMMANDS[kind] and redis.call(SIZE_COMMANDS[kind], key)
end
