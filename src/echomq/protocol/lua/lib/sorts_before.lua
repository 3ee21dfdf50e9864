-- Whether `a` comes before `b` in a sorted set. Lua's own comparison of strings depends on the server's locale.
local function sorts_before(a, b)
  local at = 1
  while at < #b and string.byte(a, at) == string.byte(b, at) do at = at + 1 end
  return (string.byte(a, at) or -1) < (string.byte(b, at) or -1)
end
