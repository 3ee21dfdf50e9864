-- Delete a job's row, subkeys and deduplication key (protocol §7, §8). The caller has removed it from its set.
-- If `reason` is given, the job's parent is notified that the job died. Pass a reason only if check_parent_types
-- returned true before the first write.
-- @include tell_parent
-- @include dedup_key_free
-- @include lane_names

local function delete_job(id, reason)
  local row = row_of(id)
  if reason then tell_parent_dead(id, reason) end
  local own = read_row(id, 'dedup', 'group', 'state')
  if own and own[3] == 'awaiting_children' then best_effort('ZREM', base .. 'flow:parents', id) end
  if own and own[3] == 'dead' then best_effort('ZREM', base .. 'metrics:died', id) end
  if own and own[1] == '' then
    -- @include own_id
    release_own_id(id, '0')
  end
  if own then free_dedup_key(id, own[1]) end
  if own and own[2] then uncount_lane_job(own[2]) end
  redis.call(
    'UNLINK', row, row .. ':logs', row .. ':lock', row .. ':dependencies', row .. ':processed', row .. ':failed',
    row .. ':unsuccessful', row .. ':output'
  )
end
