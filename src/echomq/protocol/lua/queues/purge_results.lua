#!lua flags=allow-oom
-- purge results: delete what these completed jobs have stored, as if their results had expired (protocol §7). An id
-- that has a row belongs to an unfinished job, and is skipped. A finished parent loses its children's results, but
-- keeps their ids, which guard against redelivered notices (protocol §8).
-- KEYS[1] -> completed
-- ARGV -> id ...
-- returns how many results were deleted
-- @include read_row
-- @include best_effort
-- @include expire_parent_keys
local purged = 0
for _, id in ipairs(ARGV) do
  local row = row_of(id)
  if redis.call('EXISTS', row) == 0 and redis.call('UNLINK', row .. ':result') == 1 then
    purged = purged + 1
    redis.call('UNLINK', row .. ':info', row .. ':output', base .. 'by:' .. id)
    best_effort('ZREM', base .. 'completed', id)
    best_effort('ZREM', base .. 'completed:ends', id)
    if redis.call('EXISTS', row .. ':expired') == 1 then
      redis.call('UNLINK', row .. ':processed')
    elseif redis.call('EXISTS', row .. ':processed') == 1 then
      expire_values(row, '0')
    end
  end
end
return purged
