#!lua flags=no-writes
-- audit types: find the queue's keys that have the wrong type (protocol §2, §12.1).
-- KEYS[1] -> any key of the queue
-- ARGV -> pairs of key name (without the prefix) and expected type
-- returns name, actual type, expected type per wrong key
-- @include key_prefix
local out = {}
for i = 1, #ARGV, 2 do
  local is = redis.call('TYPE', base .. ARGV[i]).ok
  if is ~= 'none' and is ~= ARGV[i + 1] then
    out[#out + 1] = ARGV[i]
    out[#out + 1] = is
    out[#out + 1] = ARGV[i + 1]
  end
end
return out
