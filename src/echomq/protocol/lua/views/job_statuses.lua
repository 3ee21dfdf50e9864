#!lua flags=no-writes
-- job statuses: read the state or outcome of many jobs (protocol §2).
-- KEYS[1] -> pending, which pins the slot
-- ARGV -> ids, at most 1,000; then a byte budget for results, beyond which the remaining jobs are omitted, or 0
-- returns per job, in order: {completed, result}, {dead, last error, failures, stalled}, {state} or {absent}. A
--   completed job is absent if its result was not stored or has expired.
-- @include read_row
local room = tonumber(table.remove(ARGV))
if room > 0 then
  for i = 1, #ARGV - 1 do
    room = room - (tonumber(redis.pcall('STRLEN', row_of(ARGV[i]) .. ':result')) or 0)
    if room <= 0 then
      for last = #ARGV, i + 1, -1 do ARGV[last] = nil end
      break
    end
  end
end
local names = {}
for i = 1, #ARGV do names[i] = row_of(ARGV[i]) .. ':result' end
local left = redis.call('MGET', unpack(names))
local out = {}
for i, id in ipairs(ARGV) do
  if left[i] then
    out[i] = { 'completed', left[i] }
  else
    local row = read_row(id, 'state', 'last_error', 'failures', 'stalled')
    local state, last_error, failures, stalled = unpack(row or {})
    if not row then
      out[i] = { 'absent' }
    elseif state == 'dead' then
      out[i] = { 'dead', last_error or '', failures or '0', stalled or '0' }
    else
      out[i] = { state or 'unknown' }
    end
  end
end
return out
