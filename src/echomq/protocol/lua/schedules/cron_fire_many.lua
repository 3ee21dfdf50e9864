#!lua
-- cron fire many: fire several schedules with one occurrence each, unless the queue is paused (protocol §9). A schedule
-- that has changed, is not due or raises an error is skipped; the client then calls cron_fire.lua, which reports the
-- reason.
-- KEYS[1] -> cron
-- ARGV -> per schedule, the ten arguments of cron_fire.lua, with the stamp that cron_coming.lua returned
-- returns the number of schedules that advanced, and the enqueued ids; EMQKIND
-- @include collect_garbage
-- @include check_job_id
-- @include fire_schedule
for i = 7, #ARGV, 10 do
  local refused = check_job_id(ARGV[i])
  if refused then return refused end
end
if best_effort('HGET', base .. 'meta', 'paused') then return { 0, {} } end
local names, advanced, ids = {}, 0, {}
for i = 1, #ARGV, 10 do names[#names + 1] = ARGV[i] end
local scores = redis.call('ZMSCORE', KEYS[1], unpack(names))
for n, name in ipairs(names) do
  local kind = scores[n] and 'cron' or registry_of(name)
  local score = scores[n] or best_effort('ZSCORE', base .. kind, name)
  -- Check the score before reading the record, so that losing the race to another worker is cheap.
  if score and tonumber(score) <= now then
    local _, verdict = pcall(fire_schedule, kind, score, n * 10 - 9, n * 10, ids, true)
    if verdict == 'fired' then advanced = advanced + 1 end
  end
end
wake(owed_wakes)
collect_garbage(2 * advanced)
return { advanced, ids }
