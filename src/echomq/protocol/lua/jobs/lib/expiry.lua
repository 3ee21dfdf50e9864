-- An envelope's `expires_ms` is written last, so that scripts can read and move it (protocol §13).
-- Return its digits, or nil.
local function expiry_of(payload) return string.match(string.sub(payload or '', -40), '"expires_ms": ?(%d+)}$') end

-- Return the payload with its expiry moved to `at`, if it has an earlier one.
local function expiring_at(payload, at)
  local digits = expiry_of(payload)
  if not digits or at <= tonumber(digits) then return payload end
  return string.sub(payload, 1, -#digits - 2) .. string.format('%.0f}', math.min(at, 2 ^ 53 - 1))
end
