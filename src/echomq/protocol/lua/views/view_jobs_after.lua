#!lua flags=no-writes
-- view jobs after: read the jobs after a position in a set, even if the job at that position is gone (protocol §7).
-- KEYS[1] -> the set of one job state, or completed
-- ARGV[1], ARGV[2] -> how many bytes of a long value, and of the error, to return   ARGV[3] -> the most jobs
-- ARGV[4] -> `reverse` or ''   ARGV[5], ARGV[6] -> score and id of the position; '' for the beginning
-- ARGV[7] -> optional: return only retrying jobs, and examine at most this many jobs to find them
-- returns now ms; the score and id of the last job examined, or an empty list if no more follow; how many jobs were
--   examined; then each job's score and its describe_job result. It stops early once it has read a megabyte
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

local function is_retrying(job_id)
  local failures, recovered, waits = unpack(read_row(job_id, 'failures', 'recovered', 'waits') or {})
  return (tonumber(failures or nil) or 0) > 0 and failures ~= recovered and not waits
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
local most, window = tonumber(ARGV[3]), ARGV[7]
local found = redis.call(reverse and 'ZREVRANGE' or 'ZRANGE', place, first, first + (window or most) - 1, 'WITHSCORES')
collect_garbage(math.min(#found, 2 * most) * 4)
local out, examined, bytes = { now, {}, 0 }, 0, 0
for i = 1, #found, 2 do
  examined = examined + 1
  if not window or is_retrying(found[i]) then
    local job, weight = describe_job(found[i], tonumber(ARGV[1]), tonumber(ARGV[2]), place == base .. 'completed')
    out[#out + 1], out[#out + 2] = found[i + 1], job
    most, bytes = most - 1, bytes + weight
    if most == 0 or bytes > 1000000 then break end
  end
end
if first + examined < size then out[2] = { found[2 * examined], found[2 * examined - 1] } end
out[3] = examined
return out
