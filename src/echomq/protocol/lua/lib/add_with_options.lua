-- Add one job with options (protocol §5, §6, §7, ours). `due` is a run-at time or nil; other unset options are '' (the
-- window: '0'). Returns 1 and the job's time, or the id of the job that holds the deduplication key and nil; then what
-- key_sharer found. For `way`, see dedup_debounce_throttle.lua. The caller has checked the id.
-- @include read_row
-- @include dedup_follower_time
-- @include job_place
-- @include lane_names
-- @include check_types
-- @include wake
local function add_with_options(id, payload, due, group, key, window, way, lane)
  local row = row_of(id)
  check_types('pending', 'schedule')
  check_lane_types(group ~= '' and group)
  local wait_behind, sharer
  if key ~= '' then
    -- Included here so that a send without a key does not create these functions.
-- @include dedup_debounce_throttle
-- @include key_sharer
    sharer = way ~= 'keep' and way ~= 'replace' and key_sharer(key, payload)
    local sent, holder, before = payload, nil, nil
    holder, payload, due, before = take_dedup_key(id, payload, due, key, window, way)
    if way == 'throttle_replace' or (way == 'throttle' and not holder) then note_throttler(key, sent) end
    if holder then return holder, nil, sharer end
    wait_behind = before and function() follow(id, before, key, due) end
  end
  redis.call('HSET', row, 'attempts', '0', 'payload', payload)
  if group ~= '' then
    redis.call('HSET', row, 'group', group)
    count_lane_job(group, lane)
  end
  if due then
    redis.call('HSET', row, 'state', 'scheduled')
    redis.call('ZADD', base .. 'schedule', due, id)
    if wait_behind then wait_behind() else wake_if_first(base .. 'schedule', id) end
  else
    wake(make_pending(id, group ~= '' and group))
  end
  return 1, due, sharer
end
