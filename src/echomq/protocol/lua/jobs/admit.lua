#!lua
-- admit: add one job with any options, such as a lane, a run-at time or a deduplication key (protocol §5, §6, §7).
-- A job without options uses the shorter enqueue.lua, and a job with only a run-at time uses schedule.lua.
-- KEYS[1] -> row
-- ARGV[1] -> id   ARGV[2] -> payload   ARGV[3...] -> name, value ... of the options that are set:
--   `in` or `at`, in ms; `priority`; `group`, with the lane's name `lane` and `lane_rule` (lane_rules.lua);
--   `dedup`, the deduplication key, with its span `dedup_ms` and its `dedup_way` (dedup_debounce_throttle.lua);
--   or `own_id` instead of a deduplication key, with `replace`, a JSON list of the function's other names
--   (free_own_id.lua); `receipt` and `receipt_since` (receipts.lua)
-- returns 1; 2 if the job has no run-at time but its deduplication key delays it; 0 if the id has a row or a stored
--   result; the id of the job that holds the deduplication key or the own id; {that id, function name in
--   JSON} if a job of a different function holds the own id; ERR due, EMQKIND. With `receipt` also: the id in an
--   existing receipt; {1 or 2, '', the job's new id} if another job had taken its id
-- @include check_job_id
-- @include id_is_taken
local options = {}
for i = 3, #ARGV, 2 do options[ARGV[i]] = ARGV[i + 1] end
-- Most outbox rows have no option but their receipt, and a free id. Add those as enqueue.lua does, because defining the
-- functions of admit_job is a large part of their cost.
if #ARGV == 6 and options.receipt and options.receipt_since and not check_job_id(ARGV[1]) then
  -- @include receipts
  local row = row_of(ARGV[1])
  if redis.call('EXISTS', receipt_key(options), row, row .. ':result') == 0 then
    -- @include add_plain_job
    write_receipt(ARGV[1], options)
    return 1
  end
end
-- @include admit_job
local due, refused = due_of(options)
refused = refused or check_job_id(ARGV[1])
if refused then return refused end
local id, is_taken, on_added = ARGV[1], id_is_taken(ARGV[1]), nil
if options.receipt then
  -- Included inside this block so that a send without a receipt avoids the cost of defining these functions.
  -- @include receipts free_id
  local sent_as = read_receipt(options)
  if sent_as then return sent_as end
  if is_taken and is_another_job(id, options) then id, is_taken = free_id(id), false end
  on_added = write_receipt
end
if is_taken then return 0 end
if options.replace then
  -- Included inside this block so that other sends avoid the cost of defining these functions.
  -- @include free_own_id
  free_own_id(id, ARGV[2], options, due)
end
local added, scheduled, other = admit_job(id, ARGV[2], options, due)
local answer = scheduled and not due and 2 or added
if added == 1 and on_added then on_added(id, options) end
if added == 1 and id ~= ARGV[1] then return { answer, '', id } end
return other and { answer, other } or answer
