-- Add one job by all its options, and wake a worker (protocol §5, §6, §7). The options are those of admit.lua, or a
-- schedule's record, which has the same names; an empty one is unset. `due` is a run-at time or nil.
-- Returns 1 and the job's time, or the id of the job that holds the deduplication key and nil; then what key_sharer
-- found. The caller has checked the id.
-- @include make_pending
-- @include new_job
-- @include now
-- @include check_types
-- @include wake
local function admit_job(id, payload, options, due)
  for name, value in pairs(options) do
    if value == '' then options[name] = nil end
  end
  local group, key, way = options.group, options.dedup, options.dedup_way or 'keep'
  local claimable = check_lane_types(group)
  local wait_behind, sharer, apply_rule
  if group and options.lane_rule then
    -- Included here so that a send without a rule does not create these functions.
    -- @include lane_rules
    check_rule_types()
    apply_rule = function() return take_rule(group, options.lane_rule) end
  end
  if key then
    check_types('pending', 'schedule')
    -- Included here so that a send without a key does not create these functions.
    -- @include dedup_debounce_throttle key_sharer
    sharer = way ~= 'keep' and way ~= 'replace' and key_sharer(key, payload)
    local sent, holder, before = payload, nil, nil
    holder, payload, due, before = take_dedup_key(id, payload, due, key, options.dedup_ms or '0', way)
    if way == 'throttle_replace' or (way == 'throttle' and not holder) then note_throttler(key, sent) end
    if holder then
      -- A rule goes with the lane's last job, so a lane without one gets none.
      if apply_rule and best_effort('HEXISTS', base .. 'lanes:jobs', group) == 1 then wake(apply_rule()) end
      return holder, nil, sharer
    end
    wait_behind = before and function() follow(id, before, key, due) end
  end
  local opened = new_job(id, payload, options, due, claimable)
  if group then
    -- @include lane_names
    count_lane_job(group, options.lane)
  end
  wake(opened + (apply_rule and apply_rule() or 0))
  if wait_behind then
    wait_behind()
  elseif due then
    wake_if_first(base .. 'schedule', id)
  end
  return 1, due, sharer
end
