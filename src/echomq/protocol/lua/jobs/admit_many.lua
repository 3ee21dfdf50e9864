#!lua
-- admit many: add up to 1,000 jobs, each as `admit` would, but none with a deduplication key (protocol §5, §6, §12.3).
-- For jobs without options, see enqueue_many.lua.
-- KEYS[1] -> the first job's row
-- ARGV -> id, payload, options, id ...; the options are those of admit.lua, as a JSON object of strings, and for a
--   gathered child the row's `parent`, `parent_policy` and `parent_queue` (protocol §15)
-- returns per job, in order: 1 pending, 2 scheduled, 0 if the id has a row or a stored result, or the text of a refusal;
--   ERR arity, EMQKIND, before the first write
-- @include check_shape
local wrong = check_list_shape('admit_many', 0, 3)
if wrong or #ARGV > 3000 then return wrong or arity_error('admit_many') end
-- @include check_job_id
-- @include any_id_is_taken
-- @include id_is_taken
-- @include now
-- @include check_admission
-- @include make_pending
-- @include new_job
-- @include lane_names
-- @include caught_error
-- @include wake
for i = 1, #ARGV, 3 do
  local refused = check_job_id(ARGV[i])
  if refused then return refused end
end
skip_absent_settings()
-- Jobs with the same options are of one kind, which is read and checked once. Those of one lane share a `lane`, in which
-- the flat jobs count as the lane ''.
local kinds, lanes, apply_rule = {}, {}, nil

local function new_kind(text)
  local options = cjson.decode(text)
  local group, due, refused = options.group, due_of(options)
  if refused then error(refused) end
  local before = check_admission(options, due)
  if group and options.lane_rule and not apply_rule then
    -- Included here so that sends without a rule do not create these functions.
    -- @include lane_rules
    apply_rule = take_rule
  end
  local lane = lanes[group or ''] or { group = group, name = options.lane, before = before, count = 0 }
  lanes[group or ''] = lane
  return { options = options, fields = row_options(options), lane = lane, due = due and string.format('%.0f', due) }
end

local any_taken = any_id_is_taken(1, #ARGV, 3)
local answers, seen, filled, timed, priorities = {}, {}, {}, {}, {}
for i = 1, #ARGV, 3 do
  local id, text, answer = ARGV[i], ARGV[i + 2], 0
  if not kinds[text] then
    local sound, kind = pcall(new_kind, text)
    kinds[text] = sound and kind or caught_error(kind)
  end
  local kind = kinds[text]
  if kind.err then
    answer = kind.err
  elseif not (seen[id] or (any_taken and id_is_taken(id))) then
    local lane = kind.lane
    answer, seen[id], lane.count = kind.due and 2 or 1, true, lane.count + 1
    new_row(id, ARGV[i + 1], kind.due and 'scheduled' or 'pending', kind.fields)
    if apply_rule then lane.rule = kind.options.lane_rule or lane.rule end
    if kind.options.priority then priorities[id] = kind.options.priority end
    if kind.due then
      timed[#timed + 1], timed[#timed + 2] = kind.due, id
    elseif lane.ids then
      lane.ids[#lane.ids + 1] = id
    else
      lane.ids, filled[#filled + 1] = { id }, lane
    end
  end
  answers[#answers + 1] = answer
end
-- Lanes join the ring in the order of their first jobs.
local wakes = 0
for _, lane in ipairs(filled) do wakes = wakes + add_many_pending(lane.ids, lane.group, priorities, lane.before) end
for _, lane in pairs(lanes) do
  if lane.group and lane.count > 0 then
    count_lane_job(lane.group, lane.name, lane.count)
    if lane.rule then wakes = wakes + apply_rule(lane.group, lane.rule) end
  end
end
if #timed > 0 then
  redis.call('ZADD', base .. 'schedule', unpack(timed))
  if seen[redis.call('ZRANGE', base .. 'schedule', 0, 0)[1]] then wakes = wakes + 1 end
end
wake(wakes)
return answers
