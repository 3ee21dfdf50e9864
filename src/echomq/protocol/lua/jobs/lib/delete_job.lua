-- Delete a job's row, subkeys and deduplication key (protocol §7, §8). The caller has removed it from its set.
-- If `reason` is given, the job's parent is notified that the job died. Pass a reason only if check_parent_types
-- returned true before the first write.
-- @include tell_parent
-- @include dedup_key_free
-- @include lane_names

local function delete_job(id, reason)
  local row = row_of(id)
  if reason then tell_parent_dead(id, reason) end
  local stored = read_row(id, 'dedup', 'group', 'state')
  local dedup, group, state = unpack(stored or {})
  if state == 'awaiting_children' then best_effort('ZREM', base .. 'flow:parents', id) end
  if state == 'dead' then
    best_effort('ZREM', base .. 'metrics:died', id)
    best_effort('ZREM', base .. 'withdrawn', id)
  end
  if dedup == '' then
    -- @include own_id
    release_own_id(id, '0')
  end
  if stored then free_dedup_key(id, dedup) end
  if group then uncount_lane_job(group) end
  redis.call(
    'UNLINK', row, row .. ':logs', row .. ':lock', row .. ':dependencies', row .. ':processed', row .. ':failed',
    row .. ':unsuccessful', row .. ':output'
  )
end
