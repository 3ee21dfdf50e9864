-- A job's memo is stored in its row, in fields named `m:<kind>:<name>` (protocol §15). Each field holds
-- `<time in ms> <value>`. A step's field holds `<time in ms>-<duration in ms>-<number of fields in the row> <value>`,
-- where the third number orders the steps recorded within one millisecond.
-- The field `memo_size` is the total size of the values in bytes.
-- @include read_row
-- @include now
local STAMP = string.format('%.0f ', now)

local function memo_fields(id)
  local fields = {}
  for _, field in ipairs(redis.call('HKEYS', row_of(id))) do
    if string.sub(field, 1, 2) == 'm:' then fields[#fields + 1] = field end
  end
  return fields
end

local function value_size(id, field) return math.max(redis.call('HSTRLEN', row_of(id), field) - #STAMP, 0) end

-- Record the end of a wait as an empty entry, unless a value has arrived. For a signal, an empty entry is a timeout.
local function close_wait(id, entry)
  redis.call('HSETNX', row_of(id), 'm:' .. entry, STAMP)
  redis.call('HDEL', row_of(id), 'waits')
end

-- Write a memo entry and return true, unless the total size of the memo's values would then exceed `most` bytes.
-- `other_bytes` is the size of the other entries' values.
local function put_entry(id, entry, value, stamp, other_bytes, most)
  local size = other_bytes + #value
  if #value > 0 and size > tonumber(most) then return false end
  redis.call('HSET', row_of(id), 'm:' .. entry, stamp .. value, 'memo_size', string.format('%.0f', size))
  return true
end
