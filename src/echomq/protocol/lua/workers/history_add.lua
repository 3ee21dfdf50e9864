#!lua flags=allow-oom
-- history add: add a worker's run statistics to the history of each job name (protocol §2). They are added to the hash
-- fields for the current minute, hour and day, and to the field `all`, which is never reset. The other fields are
-- reused in rotation, so a field that still holds an earlier period is overwritten, as is any unreadable field.
-- KEYS[1] -> history
-- ARGV -> per name: the name, then 7 numbers to add and 2 maxima, in the order of `Totals` in verbs/history.py
-- returns 1; ERR arity
-- @include now
-- @include key_prefix
-- @include check_shape
-- @include best_effort
local wrong = check_list_shape('history_add', 0, 10)
if wrong then return wrong end
local keep_ms = 31 * 86400000
local periods = { math.floor(now / 60000), math.floor(now / 3600000), math.floor(now / 86400000), 0 }
local fields = { 'm' .. periods[1] % 60, 'h' .. periods[2] % 24, 'd' .. periods[3] % 31, 'all' }

local function added(stored, period, at)
  local readable, old = pcall(cmsgpack.unpack, stored or '\144')
  if not readable or type(old) ~= 'table' or old[1] ~= period then old = {} end
  local new = { period }
  for n = 1, 9 do
    local before, given = tonumber(old[n + 1]) or 0, tonumber(ARGV[at + n])
    new[n + 1] = n <= 7 and before + given or math.max(before, given)
  end
  return cmsgpack.pack(new)
end

local expired = redis.call('ZCOUNT', KEYS[1], 0, now - keep_ms)
if expired > 0 then redis.call('ZREMRANGEBYRANK', KEYS[1], 0, math.min(expired, 100) - 1) end
for at = 1, #ARGV, 10 do
  local key = base .. 'history:' .. ARGV[at]
  local stored = best_effort('HMGET', key, unpack(fields))
  if stored then
    local values = {}
    for n = 1, #fields do values[2 * n - 1], values[2 * n] = fields[n], added(stored[n], periods[n], at) end
    redis.call('HSET', key, unpack(values))
    redis.call('PEXPIRE', key, keep_ms)
    redis.call('ZADD', KEYS[1], now, ARGV[at])
  end
end
redis.call('PEXPIRE', KEYS[1], keep_ms)
return 1
