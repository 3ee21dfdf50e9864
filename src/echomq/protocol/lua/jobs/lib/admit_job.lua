-- Add one job with any options, and wake a worker (protocol §5 to §8). Sends, flows, callbacks and schedules all use
-- this function. The options are those of admit.lua, or a schedule's record, which uses the same names; an empty option
-- counts as unset. `due` is a run-at time or nil. A flow parent gets its deduplication key, its row and its lane's
-- limits now, but joins a set only when its children have ended. The caller has checked the id.
-- Returns 1 and the job's due time; or, for a duplicate, the id of the job that holds the deduplication key or the own
-- id, and nil. The third value is the name of a different function that holds the own id, if any.
-- @include make_pending
-- @include new_job
-- @include now
-- @include check_admission
-- @include wake

-- Return `holder`. With a receipt, the call stays its duplicate even if it is cancelled before the call is sent again.
local function duplicate_of(holder, options)
  if options.receipt then
    -- @include receipts
    write_receipt(holder, options, options.dedup)
  end
  return holder
end

local function admit_job(id, payload, options, due, is_parent)
  for name, value in pairs(options) do
    if value == '' then options[name] = nil end
  end
  local group, key, way = options.group, options.dedup, options.dedup_way or 'keep'
  local claimable = check_admission(options, due)
  local wait_behind, apply_rule
  if group and options.lane_rule then
    -- Included inside this block so that a send without a rule avoids the cost of defining these functions.
    -- @include lane_rules
    apply_rule = function() return take_rule(group, options.lane_rule) end
  end
  if options.own_id then
    -- @include own_id replace_withdrawn
    local holder = own_id_holder(base .. 'id:' .. options.own_id)
    if holder and not replace_withdrawn(holder, id) then
      local other = other_function(holder, payload, holder)
      return other and holder or duplicate_of(holder, options), nil, other
    end
    take_own_id(id, options.own_id)
  end
  if key then
    -- Included inside this block so that a send without a key avoids the cost of defining these functions.
    -- @include dedup_debounce_throttle key_of_function
    key = key_of_function(key, payload)
    local sent, holder, before = payload, nil, nil
    holder, payload, due, before = take_dedup_key(id, payload, due, key, options.dedup_ms or '0', way)
    if way == 'throttle_replace' or (way == 'throttle' and not holder) then note_throttler(key, sent) end
    if holder then
      -- The send is a duplicate and adds no job, so store its lane rule only if the lane already has jobs. A rule is
      -- deleted with the lane's last job, so in an empty lane it would be left behind.
      if apply_rule and best_effort('HEXISTS', base .. 'lanes:jobs', group) == 1 then wake(apply_rule()) end
      return duplicate_of(holder, options)
    end
    wait_behind = before and function() follow(id, before, key, payload, due) end
  end
  if is_parent then new_row(id, payload, 'awaiting_children', row_options(options, true)) end
  local opened = is_parent and 0 or new_job(id, payload, options, due, claimable)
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
  return 1, due
end
