-- Return an empty list preallocated for n values, at most 7,000. Growing a list to ten values costs more than a
-- command.
local NOTHING = {}

local function new_list(n) return { unpack(NOTHING, 1, n) } end
