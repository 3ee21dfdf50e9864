#!lua flags=allow-oom
-- memo put: record an entry (protocol §15). An entry that exists keeps its value, unless it is a cursor, so this is
-- safe to repeat. The token is checked but not the lease: finished work is worth recording until another worker claims
-- the job.
-- KEYS[1] -> row
-- ARGV[1] -> id   ARGV[2] -> token   ARGV[3] -> entry   ARGV[4] -> value   ARGV[5] -> maximum total bytes of values
-- ARGV[6] -> for a gather, the number of its children; else 0   ARGV[7] -> for a step, the ms that it took; else ''
-- ARGV[8..10] -> the run's last write: see last_write.lua
-- returns {the run's standing, 1 if the entry was there before, the write's position, the time}; EMQSTALE job gone,
--   EMQSTALE step token mismatch, EMQSTALE step write lost; EMQSTATE memo is full. The position is the number of fields
--   in the row after the write, from which a run with concurrent steps tells which of its writes was the last
-- @include run_standing
-- @include last_write
-- @include memo
-- @include note_reached
local id, entry = ARGV[1], ARGV[3]
local row, standing = run_standing(id, ARGV[2], 'stalled', 'waits', 'memo_size', 'm:' .. entry, 'memo', 'runs')
if not row then return standing end
local stalled, waits, memo_size, before, memo, runs = unpack(row)
local kind, stalls = string.match(entry, '^%l+'), tonumber(stalled or nil)
local lost = check_last_write(id, memo, runs, 8, entry == ARGV[9] and before)
if lost then return lost end
local count = redis.call('HLEN', KEYS[1])
if before and kind ~= 'cursor' then
  local count_then = string.match(before, '^%d+%-%d+%-(%d+)')
  return { standing, 1, count_then and count_then + 1 or count, now }
end
local advances = stalls and string.sub(before or '', #STAMP) ~= ' ' .. ARGV[4]
local stamp = ARGV[7] == '' and STAMP or string.format('%.0f-%s-%.0f ', now, ARGV[7], count)
local other_bytes = (tonumber(memo_size or nil) or 0) - math.max(#(before or '') - #STAMP, 0)
if not put_entry(id, entry, ARGV[4], stamp, other_bytes, ARGV[5]) then
  return redis.error_reply('EMQSTATE memo is full')
end
if kind ~= 'sent' and not waits then note_reached(id, entry) end
if ARGV[6] ~= '0' then
  redis.call('SET', KEYS[1] .. ':dependencies', ARGV[6])
  redis.call('HSETNX', KEYS[1], 'child_news', '0')
end
-- The job has stalled before, but has now made progress. Lower its stall counts so that those stalls do not make it
-- dead, but keep `stalled` high enough that a job that was being run in isolation stays isolated.
if advances then redis.call('HSET', KEYS[1], 'stalled', math.min(stalls, 2), 'stalled_alone', '0') end
return { standing, 0, before and count or count + 1, now }
