-- Name the hash that lists a parent's completed children. `:expired` takes over once their values are gone (protocol §8).
local function values_key(row)
  return row .. (redis.call('EXISTS', row .. ':processed') == 1 and ':processed' or ':expired')
end
