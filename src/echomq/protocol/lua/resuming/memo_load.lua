#!lua flags=allow-oom
-- memo load: read a job's memo, once per run (protocol §15). If the job was in a wait, the wait is recorded as over,
-- since the job has been claimed again. If the payload has been replaced, the entries belong to the old arguments and
-- are deleted, except for signals that have arrived. Safe to repeat.
-- KEYS[1] -> row
-- ARGV[1] -> id   ARGV[2] -> token   ARGV[3] -> the digest of the payload   ARGV[4] -> ms since the run began
-- returns {the run's standing, the id of this load, the memo's fields, their values}, or only the first two if the memo
--   is too large for one call; EMQSTALE job gone, EMQSTALE step token mismatch, EMQSTALE step not active
-- @include run_standing
-- @include last_write
-- @include memo
-- @include note_run_times
local id, digest = ARGV[1], ARGV[3]
local row, standing = run_standing(id, ARGV[2], 'state', 'memo', 'waits', 'child_news', 'memo_size', 'due_ms', 'runs')
if not row then return standing end
local state, memo, waits, child_news, memo_size, due_ms, runs = unpack(row)
if state ~= 'active' then return redis.error_reply('EMQSTALE step not active') end
local size = tonumber(memo_size or nil) or 0
-- The field `memo` ends with the digest of the payload that the entries were recorded for.
if memo and string.match(memo, '%S*$') ~= digest then
  local void = { 'reached', 'waits' }
  size = 0
  for _, field in ipairs(memo_fields(id)) do
    local kept = string.sub(field, 1, 9) == 'm:signal:' and value_size(id, field) or 0
    size = size + kept
    if kept == 0 then void[#void + 1] = field end
  end
  for i = 1, #void, 1000 do redis.call('HDEL', KEYS[1], unpack(void, i, math.min(i + 999, #void))) end
  redis.call('HSET', KEYS[1], 'memo_size', string.format('%.0f', size))
elseif waits then
  close_wait(id, waits)
end
if string.match(memo or '', '^%d+') ~= ARGV[2] then
  local due = tonumber(due_ms or nil)
  due = due and math.min(due, now)
  runs = note_run_times(id, 'D', due, 'R', math.max(now - ARGV[4], due or 0)) or runs
end
redis.call('HSET', KEYS[1], 'memo', ARGV[2] .. ' ' .. digest)
if child_news == '1' then redis.call('HSET', KEYS[1], 'child_news', '0') end
local load = load_id(ARGV[2], runs)
-- A large memo would hold up the server, so the client reads it in parts.
if size > 65536 or redis.call('HLEN', KEYS[1]) > 250 then return { standing, load } end
local fields = memo_fields(id)
return { standing, load, fields, fields[1] and redis.call('HMGET', KEYS[1], unpack(fields)) or {} }
