-- `expires_ms` is the last field of an envelope, so that scripts can read and change it (protocol §13).
-- Return a payload's expiry as a string of digits, or nil.
local function expiry_of(payload) return string.match(string.sub(payload or '', -40), '"expires_ms": ?(%d+)}$') end

-- Return the payload with its expiry postponed to `at`. It is unchanged if it has no expiry or a later one.
local function expiring_at(payload, at)
  local digits = expiry_of(payload)
  if not digits or at <= tonumber(digits) then return payload end
  return string.sub(payload, 1, -#digits - 2) .. string.format('%.0f}', math.min(at, 2 ^ 53 - 1))
end
