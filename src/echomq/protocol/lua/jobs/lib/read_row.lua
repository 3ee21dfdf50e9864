-- read_row returns the named fields of a job's row, false for absent ones. It returns nil for a ghost: an id whose row
-- is missing or not a hash (protocol §5). Any other error, such as a row that moved to another node, ends the call.
-- @include key_prefix

local function row_of(id) return base .. 'job:' .. id end

local function read_row(id, ...)
  local row = row_of(id)
  local values = redis.pcall('HMGET', row, ...)
  if values.err then
    if string.find(values.err, 'WRONGTYPE', 1, true) == 1 then return nil end
    error(values.err)
  end
  if values[1] or values[2] then return values end
  for i = 3, #values do
    if values[i] then return values end
  end
  if redis.call('EXISTS', row) == 0 then return nil end
  return values
end
