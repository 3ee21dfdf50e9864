#!lua flags=no-writes
-- view relatives: read the links between some jobs and their flows, so that whole flows can be retried (protocol §8).
-- KEYS[1] -> dead
-- ARGV -> ids
-- returns for each job with a row: id; 1 if dead or 0; the start of its error; `parent`, `parent_queue`,
--   `parent_policy` and `also`, or nil; how many children killed it by dying; 1 if it is dead and would wait for a
--   deleted child, or 0; 1 if it has gathered children (protocol §15), or 0; 1 if it is dead but not withdrawn, or 0;
--   1 if another job has taken its own id, or 0; 1 if `schedule` has an unfinished run, or 0; `schedule`, the name of
--   its schedule if it is a dead run of one that forbids overlapping runs, or nil
-- @include withdrawal
-- @include deleted_child
-- @include schedule_of_run
local out = {}
for _, id in ipairs(ARGV) do
  local row = read_row(id, 'state', 'last_error', 'parent', 'parent_queue', 'parent_policy', 'also', 'deleted_child',
    'child_news', 'replaced_by', 'run_of')
  if row then
    local _, last_error, parent, parent_queue, parent_policy, also, last_deleted_child, child_news, replaced_by,
      run_of = unpack(row)
    local dead = redis.call('ZSCORE', KEYS[1], id)
    local schedule = dead and schedule_of_run(run_of)
    out[#out + 1] = {
      id, dead and 1 or 0, string.sub(last_error or '', 1, 32), parent, parent_queue, parent_policy, also,
      best_effort('HLEN', row_of(id) .. ':failed') or 0,
      dead and deleted_child(id, last_deleted_child, last_error) and 1 or 0, child_news and 1 or 0,
      dead and not withdrawal(last_error) and 1 or 0, replaced_by and 1 or 0,
      schedule and unfinished_previous_run(schedule, schedule.last_id) and 1 or 0, schedule and run_of or false,
    }
  end
end
return out
