#!lua
-- enqueue many: add several flat jobs in one call, each as `enqueue` would (protocol §5, §12.3).
-- Native version: EMQ.ENQUEUEMANY.
-- For jobs with options, see admit_many.lua.
-- KEYS[1] -> pending
-- ARGV -> id, payload, id, payload ...
-- returns 1 or 0 per job, in order; EMQKIND, before the first write, if any id is invalid; ERR arity
-- @include check_shape
local wrong = check_list_shape('EMQ.ENQUEUEMANY', 0, 2, 1)
if wrong then return wrong end
-- @include check_job_id
-- @include any_id_is_taken
-- @include id_is_taken
-- @include make_pending
-- @include new_job
-- @include check_types
-- @include wake
for i = 1, #ARGV, 2 do
  local refused = check_job_id(ARGV[i])
  if refused then return refused end
end
local answers, admitted = {}, 0
check_types('pending')
-- Handle up to 1,000 jobs at a time, so that one EXISTS usually shows that none of their ids is taken.
for first = 1, #ARGV, 2000 do
  local last, seen, added = math.min(first + 1999, #ARGV), {}, {}
  local any_taken = any_id_is_taken(first, last, 2)
  for i = first, last, 2 do
    local id = ARGV[i]
    any_taken = any_taken or #id ~= 14 -- the row of a malformed id, `X:result`, may be the result key of a later one
    if seen[id] or (any_taken and id_is_taken(id)) then
      answers[#answers + 1] = 0
    else
      seen[id] = true
      new_row(id, ARGV[i + 1], 'pending')
      added[#added + 1] = id
      answers[#answers + 1] = 1
    end
  end
  add_all_pending(base .. 'pending', added, 1, {})
  admitted = admitted + #added
end
wake(admitted)
return answers
