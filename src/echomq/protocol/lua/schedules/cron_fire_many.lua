#!lua
-- cron fire many: fire several schedules, unless the queue is paused (protocol §9). A schedule that has changed, is not
-- due or raises an error is skipped; the client then calls cron_fire.lua, which reports the reason.
-- KEYS[1] -> cron
-- ARGV -> per schedule, the number of its arguments, then the arguments of cron_fire.lua, with the stamp that
--   cron_coming.lua returned
-- returns the number of schedules that advanced, and the enqueued ids; EMQKIND
-- @include collect_garbage
-- @include check_job_id
-- @include fire_schedule
local names, starts, at = {}, {}, 1
while at <= #ARGV do
  names[#names + 1], starts[#starts + 1] = ARGV[at + 1], at
  for i = at + 7, at + ARGV[at], 4 do
    local refused = check_job_id(ARGV[i])
    if refused then return refused end
  end
  at = at + ARGV[at] + 1
end
if best_effort('HGET', base .. 'meta', 'paused') then return { 0, {} } end
local advanced, ids, scores = 0, {}, redis.call('ZMSCORE', KEYS[1], unpack(names))
for n, name in ipairs(names) do
  local kind = scores[n] and 'cron' or registry_of(name)
  local score = scores[n] or best_effort('ZSCORE', base .. kind, name)
  -- Check the score before reading the record, so that losing the race to another worker is cheap.
  if score and tonumber(score) <= now then
    local _, verdict = pcall(fire_schedule, kind, score, starts[n] + 1, (starts[n + 1] or at) - 1, ids, true)
    if verdict == 'fired' then advanced = advanced + 1 end
  end
end
wake(owed_wakes)
collect_garbage(2 * advanced)
return { advanced, ids }
