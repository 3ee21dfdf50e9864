-- Delete up to `most` lanes' lists of starts that have no effect after `upto`, and return how many (protocol §6).
-- @include key_prefix
-- @include best_effort
local function drop_lane_starts(upto, most)
  local groups = best_effort('ZRANGE', base .. 'lanes:starts', '-inf', upto, 'BYSCORE', 'LIMIT', 0, most) or {}
  for _, group in ipairs(groups) do
    -- A list that has a TTL is left to expire, because a worker of an earlier release has added to it since.
    redis.call('PEXPIRE', base .. 'g:' .. group .. ':starts', 0, 'NX')
    redis.call('ZREM', base .. 'lanes:starts', group)
  end
  return #groups
end
