-- Return an empty list preallocated for n values, at most 7,000. Preallocation matters because growing a Lua table to
-- just ten values takes longer than a server command.
local NOTHING = {}

local function new_list(n) return { unpack(NOTHING, 1, n) } end
