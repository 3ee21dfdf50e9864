-- Return the deadline of a lease that starts now, as a string, or nil and a refusal (protocol §4). `text` is the
-- lease's length in ms.
-- @include now
-- @include parse_number

local function lease_until(verb, text)
  local lease = parse_number(text)
  if not lease or lease < 1 or now + lease > MAX_INTEGER then
    return nil, redis.error_reply('ERR ' .. verb .. ' lease must be a positive integer')
  end
  return string.format('%.0f', now + lease)
end
