-- These functions return a refusal for the wrong number of arguments (in Redis's own wording) or of keys (protocol §5).
-- check_list_shape is for scripts that take a list: it expects `first` fixed arguments, followed by one or more groups
-- of `step` arguments. It checks the number of keys only if `keys` is given.
local function arity_error(verb)
  return redis.error_reply("ERR wrong number of arguments for '" .. string.lower(verb) .. "' command")
end

local function check_key_count(verb, keys)
  if #KEYS ~= keys then return redis.error_reply('ERR ' .. verb .. ' number of keys must be ' .. keys) end
end

local function check_shape(verb, keys, args)
  if #KEYS + #ARGV ~= keys + args then return arity_error(verb) end
  return check_key_count(verb, keys)
end

local function check_list_shape(verb, first, step, keys)
  local count = #ARGV + #KEYS - (keys or #KEYS) - first
  if count <= 0 or count % step ~= 0 then return arity_error(verb) end
  if keys then return check_key_count(verb, keys) end
end
