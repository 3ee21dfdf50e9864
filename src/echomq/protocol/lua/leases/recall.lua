#!lua flags=allow-oom
-- recall: end the delays of the first jobs in some lists of declined jobs (protocol §5). The caller's claim follows in
-- the same round trip. For how the lists are filled, see decline.lua.
-- KEYS[1] -> schedule
-- ARGV[1] -> how many entries to take, in total   then the names of the lists
-- returns how many entries it took, including those of jobs that were claimed or deleted since
-- @include end_job_delay
-- @include end_rests
local count, entries = tonumber(ARGV[1]), {}
for i = 2, #ARGV do
  local key = base .. 'declined:' .. ARGV[i]
  local first = best_effort('ZRANGE', key, 0, count - 1, 'WITHSCORES') or {}
  for n = 1, #first, 2 do entries[#entries + 1] = { key = key, id = first[n], score = tonumber(first[n + 1]) } end
end
table.sort(entries, function(a, b) return a.score < b.score end)

local function recall(id)
  local row = read_row(id, 'attempts', 'state', 'group', 'behind', 'declined', 'due_ms')
  -- Leave a job alone if it has been claimed since, or if a user has given it another time.
  local token, due = string.match(row and row[5] or '', '^(%d+) (%d+) ')
  if not token or token ~= row[1] then return end
  if tonumber(due) ~= tonumber(redis.call('ZSCORE', base .. 'schedule', id) or row[6]) then return end
  -- Push no wake, which would draw the workers that have declined the job.
  end_job_delay(id, row[2], row[3], row[4])
  -- Open an ordered lane now instead of at the next promotion, so that the caller's claim gets the job.
  local opens = row[3] and tonumber(redis.call('ZSCORE', base .. 'resting', row[3]) or nil)
  if opens and opens <= now then end_rests({ row[3] }) end
end

count = math.min(count, #entries)
for i = 1, count do
  redis.call('ZREM', entries[i].key, entries[i].id)
  pcall(recall, entries[i].id) -- a job whose keys have the wrong type is left for `promote` to report
end
return count
