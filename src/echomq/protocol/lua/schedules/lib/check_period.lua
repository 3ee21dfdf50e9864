-- check_period returns a refusal for an invalid period or first run (protocol §4, §9).
-- read_repeat_record returns a `repeat` record's period and template, or nil if it is unreadable.
-- @include parse_number

local function check_period(verb, every, first)
  local period = parse_number(every)
  if not period or period < 1 then return redis.error_reply('ERR ' .. verb .. ' every must be a positive integer') end
  if first and not parse_number(first) then return redis.error_reply('ERR ' .. verb .. ' first run must be a non-negative integer') end
end

local function read_repeat_record(record)
  local fields = redis.pcall('HMGET', record, 'every_ms', 'template')
  if fields.err then return nil end
  local period = parse_number(fields[1])
  if not period or period < 1 or not fields[2] then return nil end
  return period, fields[2]
end
