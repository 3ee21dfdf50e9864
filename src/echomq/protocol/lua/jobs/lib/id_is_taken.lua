-- Whether a job id has a row or a stored result (protocol §3, §5). For deduplication keys, see dedup_key_holder.lua.
-- @include read_row

local function id_is_taken(id)
  local row = row_of(id)
  return redis.call('EXISTS', row, row .. ':result') > 0
end
