#!lua flags=allow-oom
-- memo put: record an entry (protocol §15). An entry that exists keeps its value, unless it is a cursor, so this is
-- safe to repeat. The token is checked but not the lease: finished work is worth recording until another worker claims
-- the job.
-- KEYS[1] -> row
-- ARGV[1] -> id   ARGV[2] -> token   ARGV[3] -> entry   ARGV[4] -> value   ARGV[5] -> maximum total bytes of values
-- ARGV[6] -> for a gather, the number of its children; else 0   ARGV[7] -> for a step, the ms that it took; else ''
-- returns {the run's standing, 1 if the entry was there before}; EMQSTALE job gone, EMQSTALE step token mismatch;
--   EMQSTATE memo is full
-- @include run_standing
-- @include memo
-- @include note_reached
local id, entry = ARGV[1], ARGV[3]
local row, standing = run_standing(id, ARGV[2], 'stalled', 'waits')
if not row then return standing end
local kind, stalled = string.match(entry, '^%l+'), tonumber(row[4] or nil)
if kind ~= 'cursor' and redis.call('HEXISTS', KEYS[1], 'm:' .. entry) == 1 then return { standing, 1 } end
local advances = stalled and string.sub(redis.call('HGET', KEYS[1], 'm:' .. entry) or '', #STAMP) ~= ' ' .. ARGV[4]
if not put_entry(id, entry, ARGV[4], ARGV[5], ARGV[7]) then return redis.error_reply('EMQSTATE memo is full') end
if kind ~= 'sent' and not row[5] then note_reached(id, entry) end
if ARGV[6] ~= '0' then
  redis.call('SET', KEYS[1] .. ':dependencies', ARGV[6])
  redis.call('HSETNX', KEYS[1], 'child_news', '0')
end
-- The job has stalled before, but has now made progress. Lower its stall counts so that those stalls do not make it
-- dead, but keep `stalled` high enough that a job that was being run in isolation stays isolated.
if advances then redis.call('HSET', KEYS[1], 'stalled', math.min(stalled, 2), 'stalled_alone', '0') end
return { standing, 0 }
