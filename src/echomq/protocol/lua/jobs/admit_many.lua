#!lua
-- admit many: add up to 1,000 jobs, each as `admit` would (protocol §5, §6, §12.3).
-- For jobs without options, see enqueue_many.lua.
-- KEYS[1] -> the first job's row
-- ARGV -> id, payload, options, id ...; the options are those of admit.lua, as a JSON object of strings, and for a
--   gathered child the row's `parent`, `parent_policy` and `parent_queue` (protocol §15). A deduplication key follows them
--   after a line break, so that jobs with different keys share their options. Its `dedup_way` is always keep
-- returns per job, in order: 1 pending, 2 scheduled, 0 if the id has a row or a stored result, or the text of a refusal;
--   for a key that is in use, the reply of admit.lua as an array; ERR arity, EMQKIND, before the first write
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
-- @include other_function
for i = 1, #ARGV, 3 do
  local refused = check_job_id(ARGV[i])
  if refused then return refused end
end
skip_absent_settings()
-- A `kind` is the parsed form of one set of options. Jobs with the same options share it, so the options are parsed and
-- checked only once. `lanes` has one table per lane, which all the kinds in that lane share. Jobs without a lane use
-- the entry ''.
local kinds, lanes, apply_rule = {}, {}, nil

local function new_kind(text)
  local options = cjson.decode(text)
  local group, due, refused = options.group, due_of(options)
  if refused then error(refused) end
  local before = check_admission(options, due)
  if group and options.lane_rule and not apply_rule then
    -- Included inside this block so that sends without a rule avoid the cost of defining these functions.
    -- @include lane_rules
    apply_rule = take_rule
  end
  local lane = lanes[group or ''] or { group = group, name = options.lane, before = before, count = 0 }
  lanes[group or ''] = lane
  return { options = options, fields = row_options(options), lane = lane, due = due and string.format('%.0f', due) }
end

-- Give the deduplication key to the job and return true, unless the key is in use.
local function take_free_key(id, key, window, payload)
  local name, named = base .. 'de:' .. key, named_key(key, payload)
  if redis.call('EXISTS', name, base .. 'last:' .. key, base .. 'de:' .. named, base .. 'last:' .. named) > 0 then return false end
  if window then redis.call('SET', name, id, 'PX', window) else redis.call('SET', name, id) end
  return true
end

-- The jobs whose deduplication key is in use. They are admitted one by one, after the other jobs are in their sets.
local contested = {}
local any_taken = any_id_is_taken(1, #ARGV, 3)
local answers, seen, filled, timed, priorities = {}, {}, {}, {}, {}
for i = 1, #ARGV, 3 do
  local id, text, answer, key = ARGV[i], ARGV[i + 2], 0, nil
  local line_break = not kinds[text] and string.find(text, '\n', 1, true)
  if line_break then text, key = string.sub(text, 1, line_break - 1), string.sub(text, line_break + 1) end
  if not kinds[text] then
    local sound, kind = pcall(new_kind, text)
    kinds[text] = sound and kind or caught_error(kind)
  end
  local kind = kinds[text]
  if kind.err then
    answer = kind.err
  elseif seen[id] or (any_taken and id_is_taken(id)) then
    answer = 0
  elseif key and not take_free_key(id, key, kind.options.dedup_ms, ARGV[i + 1]) then
    contested[#contested + 1] = { place = #answers + 1, id = id, payload = ARGV[i + 1], key = key, text = text }
  else
    local lane = kind.lane
    answer, seen[id], lane.count = kind.due and 2 or 1, true, lane.count + 1
    new_row(id, ARGV[i + 1], kind.due and 'scheduled' or 'pending', key and { 'dedup', key, unpack(kind.fields) } or kind.fields)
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
if #contested > 0 then
  -- Included inside this block so that a call with no key in use avoids the cost of defining these functions.
  -- @include admit_job
  local function admit_contested(job)
    if id_is_taken(job.id) then return 0 end
    local options = cjson.decode(job.text)
    options.dedup = job.key
    local due = due_of(options)
    local added, scheduled = admit_job(job.id, job.payload, options, due)
    return { added == 1 and scheduled and 2 or added }
  end
  for _, job in ipairs(contested) do
    local sound, answer = pcall(admit_contested, job)
    answers[job.place] = sound and answer or caught_error(answer).err
  end
end
return answers
