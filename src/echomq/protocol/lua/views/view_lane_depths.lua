#!lua flags=no-writes
-- view lane depths: a reduced view_lanes for summaries, at a third of the cost (protocol §6). It omits empty lanes,
-- weights, names and rates, but does apply a lane's rate to its claimable count and to when it opens.
-- KEYS[1] -> any key of the queue
-- ARGV -> group ...
-- returns a list per lane that has pending jobs, in the format of view_lanes but ending with the head_times
-- @include now
-- @include key_prefix
-- @include priority_runs
-- @include lane_rate_room
local active, limits = redis.call('HMGET', base .. 'gactive', unpack(ARGV)), redis.call('HMGET', base .. 'glimit', unpack(ARGV))
local paused = redis.call('SMISMEMBER', base .. 'paused', unpack(ARGV))
local rests = redis.call('ZMSCORE', base .. 'resting', unpack(ARGV))
local out = {}
for i, group in ipairs(ARGV) do
  local lane = base .. 'g:' .. group .. ':pending'
  local depth = redis.call('ZCARD', lane)
  if depth > 0 then
    local room = (tonumber(limits[i] or nil) or math.huge) - (tonumber(active[i] or nil) or 0)
    local opens = rests[i] and tonumber(rests[i]) > now and tonumber(rests[i])
    local pause = opens and redis.call('HGET', base .. 'lanes:rules', group .. ':pause')
    local claimable = (paused[i] == 1 or opens) and 0 or math.max(math.min(depth, room), 0)
    if claimable > 0 and limits[i] then -- every lane with a rate is listed in `glimit`
      local rate = rate_in_force(group, unpack(redis.call('HMGET', base .. 'lanes:rules', group .. ':rate', group)))
      claimable = within_rate(rate, claimable)
      opens = claimable == 0 and spent_until(rate)
    end
    local _, oldest = priority_runs(lane, depth)
    out[#out + 1] = { group, depth, oldest, active[i], limits[i], false, false, paused[i], claimable, opens, pause }
  end
end
return out
