-- Parse the arguments of flow_add.lua, starting at ARGV[first] (protocol §8). Returns a flat list with five values per
-- node, and a table of options by node id and option name.
local function flow_arguments(first)
  local last, options = first - 1, {}
  while ARGV[last + 1] and ARGV[last + 1] ~= '' do last = last + 5 end
  for i = last + 2, #ARGV, 3 do
    options[ARGV[i]] = options[ARGV[i]] or {}
    options[ARGV[i]][ARGV[i + 1]] = ARGV[i + 2]
  end
  return last - first + 1 == #ARGV and ARGV or { unpack(ARGV, first, last) }, options
end
