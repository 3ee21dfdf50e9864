#!lua flags=no-writes
-- view job: read everything about one job atomically, truncating long values (protocol §3, §7).
-- A completed job is read from its `:info` instead of its row.
-- For the rows of a listing, see view_jobs.lua.
-- KEYS[1] -> row
-- ARGV[1] -> id   ARGV[2] -> how many bytes of a long value to return   ARGV[3] -> how many log lines
-- ARGV[4] -> the approximate number of children to list per outcome
-- returns now ms; state; score on active or schedule or ''; the TTLs in ms of the lock and of the stored result, -2
--   for none; the result's size in bytes; the result; the number of outstanding children or nil; the row, as a list of
--   field, size in bytes, value ...; the number of log lines; a list of the last lines; for each of processed, failed
--   and unsuccessful, a list of count, child, value ...; the memo's field names, without the values, which may be too
--   large; the job's stored options as a JSON object, or nil; its position in its lane, or nil
-- @include now
-- @include describe_job
-- @include values_key
-- @include position
local id, cap = ARGV[1], tonumber(ARGV[2])
local row = read_row(id, 'state', 'group')
local state, at = 'absent', ''
if row then state, at = state_of(id, row[2], row[1]) end
local names, memo, options = {}, {}, nil
if row or redis.call('EXISTS', KEYS[1] .. ':result') == 1 then
  local key = row and KEYS[1] or KEYS[1] .. ':info'
  options = options_in(redis.call('HMGET', key, unpack(LISTED)))
  for _, field in ipairs(redis.call('HKEYS', key)) do
    if string.sub(field, 1, 2) == 'm:' then
      memo[#memo + 1] = field
    else
      local n, value = #names, redis.call('HGET', key, field)
      names[n + 1], names[n + 2], names[n + 3] = field, #value, string.sub(value, 1, cap)
    end
  end
end
local logs = redis.call('LRANGE', KEYS[1] .. ':logs', -tonumber(ARGV[3]), -1)
for i = 1, #logs do logs[i] = string.sub(logs[i], 1, cap) end
local out = {
  now, state, at, redis.call('PTTL', KEYS[1] .. ':lock'), redis.call('PTTL', KEYS[1] .. ':result'),
  redis.call('STRLEN', KEYS[1] .. ':result'), redis.call('GETRANGE', KEYS[1] .. ':result', 0, cap - 1),
  redis.call('GET', KEYS[1] .. ':dependencies'), names, redis.call('LLEN', KEYS[1] .. ':logs'), logs,
}
for _, kind in ipairs({ 'processed', 'failed', 'unsuccessful' }) do
  local key = kind == 'processed' and values_key(KEYS[1]) or KEYS[1] .. ':' .. kind
  local found = redis.call('HSCAN', key, 0, 'COUNT', ARGV[4])[2]
  local each = { redis.call('HLEN', key) }
  for i = 1, #found, 2 do
    each[#each + 1], each[#each + 2] = found[i], string.sub(found[i + 1], 1, cap)
  end
  out[#out + 1] = each
end
out[#out + 1], out[#out + 2] = memo, options or false
out[#out + 1] = state == 'pending' and position_of(id, row[2])
return out
