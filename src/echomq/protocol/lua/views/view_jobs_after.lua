#!lua flags=no-writes
-- view jobs after: read the jobs after a position in a set, even if the job at that position is gone (protocol §7).
-- KEYS[1] -> the set of one job state, or completed
-- ARGV[1], ARGV[2] -> how many bytes of a long value, and of the error, to return   ARGV[3] -> the most jobs
-- ARGV[4] -> `reverse` or ''   ARGV[5], ARGV[6] -> score and id of the position; '' for the beginning
-- returns now ms, 1 if more follow or 0, then each job's score and its describe_job result. It stops early once it has
--   read a megabyte
-- @include now
-- @include describe_job
-- @include collect_garbage
local place, reverse, score, id = KEYS[1], ARGV[4] == 'reverse', ARGV[5], ARGV[6]
local size = redis.call('ZCARD', place)

-- Compare byte by byte as a sorted set does, because Lua's string comparison depends on the server's locale.
local function is_below(member)
  for i = 1, math.max(#member, #id) do
    local a, b = string.byte(member, i) or -1, string.byte(id, i) or -1
    if a ~= b then return a < b end
  end
  return not reverse
end

local first = 0
if score ~= '' then
  local low, high = redis.call('ZCOUNT', place, '-inf', '(' .. score), redis.call('ZCOUNT', place, '-inf', score)
  while low < high do
    local middle = math.floor((low + high) / 2)
    if is_below(redis.call('ZRANGE', place, middle, middle)[1]) then low = middle + 1 else high = middle end
  end
  first = reverse and size - low or low
end
local found = redis.call(reverse and 'ZREVRANGE' or 'ZRANGE', place, first, first + ARGV[3] - 1, 'WITHSCORES')
collect_garbage(#found * 4)
local out, bytes = { now, 0 }, 0
for i = 1, #found, 2 do
  local job, weight = describe_job(found[i], tonumber(ARGV[1]), tonumber(ARGV[2]), place == base .. 'completed')
  out[i + 2], out[i + 3] = found[i + 1], job
  first, bytes = first + 1, bytes + weight
  if bytes > 1000000 then break end
end
out[2] = first < size and 1 or 0
return out
