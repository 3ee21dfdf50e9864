-- Split the arguments of flow_add.lua, from ARGV[first] on, into the five of each node and the options by id and name
-- (protocol §8).
local function flow_arguments(first)
  local last, options = first - 1, {}
  while ARGV[last + 1] and ARGV[last + 1] ~= '' do last = last + 5 end
  for i = last + 2, #ARGV, 3 do
    options[ARGV[i]] = options[ARGV[i]] or {}
    options[ARGV[i]][ARGV[i + 1]] = ARGV[i + 2]
  end
  return last - first + 1 == #ARGV and ARGV or { unpack(ARGV, first, last) }, options
end
