-- Return a refusal unless ARGV from `first` on is a list of id, token, result, ttl. Call before the first write.
-- @include check_job_id
-- @include parse_number

local function check_completions(verb, first)
  for i = first + 3, #ARGV, 4 do
    if (i < first + 4 or ARGV[i] ~= ARGV[i - 4]) and not parse_number(ARGV[i]) then
      return redis.error_reply('ERR ' .. verb .. ' ttl must be a non-negative integer')
    end
  end
  for i = first, #ARGV, 4 do
    local refused = check_job_id(ARGV[i])
    if refused then return refused end
  end
end
