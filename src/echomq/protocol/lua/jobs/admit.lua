#!lua
-- admit: add one job with any options, such as a lane, a run-at time or a deduplication key (protocol §5, §6, §7).
-- A job without options uses the shorter enqueue.lua, and a job with only a run-at time uses schedule.lua.
-- KEYS[1] -> row
-- ARGV[1] -> id   ARGV[2] -> payload   ARGV[3...] -> name, value ... of the options that are set:
--   `in` or `at`, in ms; `priority`; `group`, with the lane's name `lane` and `lane_rule` (lane_rules.lua);
--   `dedup`, the deduplication key, with its span `dedup_ms` and its `dedup_way` (dedup_debounce_throttle.lua);
--   or `own_id` instead of a deduplication key
-- returns 1; 2 if the job has no run-at time but its deduplication key delays it; 0 if the id has a row or a stored
--   result; the id of the job that holds the deduplication key or the own id; {one of these replies, function name in
--   JSON} if a job of a different function held the key or the own id; ERR due, EMQKIND
-- @include check_job_id
-- @include id_is_taken
-- @include admit_job
local options = {}
for i = 3, #ARGV, 2 do options[ARGV[i]] = ARGV[i + 1] end
local due, refused = due_of(options)
refused = refused or check_job_id(ARGV[1])
if refused then return refused end
if id_is_taken(ARGV[1]) then return 0 end
local added, scheduled, sharer = admit_job(ARGV[1], ARGV[2], options, due)
local answer = scheduled and not due and 2 or added
return sharer and { answer, sharer } or answer
