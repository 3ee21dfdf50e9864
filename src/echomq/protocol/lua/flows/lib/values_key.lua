-- Return the key of the hash that lists a parent's completed children: `:processed`, or `:expired` once their results
-- have expired (protocol §8).
local function values_key(row)
  return row .. (redis.call('EXISTS', row .. ':processed') == 1 and ':processed' or ':expired')
end
