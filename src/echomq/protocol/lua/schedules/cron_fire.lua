#!lua
-- cron fire: enqueue a schedule's occurrences and advance it to its next slot, or do neither (protocol §9). The
-- client computes the slots.
-- For a plain interval in `repeat`, see repeat_fire.lua. The work is done in fire_schedule.lua.
-- KEYS[1] -> cron   KEYS[2] -> its record
-- ARGV[1] -> name   ARGV[2] -> the stamp that was read   ARGV[3] -> its next slot, ms, or ''
-- ARGV[4] -> its next run, ms, or inf   ARGV[5] -> the zone's offset at that slot, ms, or ''
-- ARGV[6] -> how many additional slots are skipped because of `overlap`
-- ARGV[7...] -> fresh id, slot ms, due ms, payload of each occurrence, earliest slot first
-- returns {fired, next ms or -1, enqueued ids}; {lost, ..} if the record is unreadable, or the schedule has changed
--   since it was read; {early, ..} if not due on the server's clock; {duplicate, ..} if an id is taken; EMQKIND
-- invariant: one occurrence per slot, and none beyond `max_runs`. With `overlap` or `after_end`, none is enqueued
--   while the last is pending, scheduled, active or waiting for children.
-- @include collect_garbage
-- @include check_job_id
-- @include fire_schedule
for i = 7, #ARGV, 4 do
  local refused = check_job_id(ARGV[i])
  if refused then return refused end
end
local ids, kind = {}, registry_of(ARGV[1])
local verdict, score = fire_schedule(kind, redis.call('ZSCORE', base .. kind, ARGV[1]), 1, #ARGV, ids)
wake(owed_wakes)
collect_garbage(#ids)
score = tonumber(score or nil)
return { verdict, score and score < 2 ^ 53 and math.max(score, 0) or -1, ids }
