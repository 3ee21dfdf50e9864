#!lua
-- enqueue with options: enqueue one job with a lane, a run-at time or a deduplication key (protocol §5, §6, §7 ours).
-- KEYS[1] -> row
-- ARGV[1] -> id   ARGV[2] -> payload   ARGV[3] -> in, at or '' for now   ARGV[4] -> ms   ARGV[5] -> group or ''
-- ARGV[6] -> deduplication key or ''   ARGV[7] -> its span in ms, 0 for none   ARGV[8] -> way (dedup_debounce_throttle.lua)
-- ARGV[9] -> the text that the lane was named by, or ''
-- returns 1; 2 if it was sent for now and its key makes it wait; 0 if the id has a row or a stored result; the id of
--   the job that holds the deduplication key; {one of those, the name in JSON} if another function's job held the key
--   of a debounce or throttle; ERR mode, ERR due, EMQKIND
-- @include parse_due
-- @include check_job_id
-- @include id_is_taken
-- @include add_with_options
local due, refused
if ARGV[3] ~= '' then
  due, refused = parse_due('EMQ.SCHEDULE', ARGV[3], ARGV[4])
  if not due then return refused end
end
refused = check_job_id(ARGV[1])
if refused then return refused end
if id_is_taken(ARGV[1]) then return 0 end
local added, scheduled, sharer = add_with_options(ARGV[1], ARGV[2], due, ARGV[5], ARGV[6], ARGV[7], ARGV[8], ARGV[9])
local answer = scheduled and not due and 2 or added
return sharer and { answer, sharer } or answer
