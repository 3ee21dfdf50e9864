-- Parse a canonical decimal from 0 to 2^53 - 1, or return nil (protocol §4).
local MAX_INTEGER = 9007199254740991

local function parse_number(text)
  if text == '0' then return 0 end
  if not text or #text > 16 or not string.match(text, '^[1-9]%d*$') then return nil end
  local value = tonumber(text)
  if value > MAX_INTEGER then return nil end
  return value
end
