-- Turn a mode (`in` or `at`) and a value into a run-at time, or return nil and a refusal (protocol §5).
-- @include now
-- @include parse_number

local function parse_due(verb, mode, value)
  if mode ~= 'in' and mode ~= 'at' then
    return nil, redis.error_reply('ERR ' .. verb .. ' mode must be in or at')
  end
  local due = parse_number(value)
  if due and mode == 'in' then due = due + now end
  if not due or due > MAX_INTEGER then
    return nil, redis.error_reply('ERR ' .. verb .. ' due must be a non-negative integer')
  end
  return due
end
