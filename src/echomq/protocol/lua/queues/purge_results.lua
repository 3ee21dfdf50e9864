#!lua flags=allow-oom
-- purge results: delete what these completed jobs have stored, as if their results had expired (protocol §7). An id
-- that has a row belongs to an unfinished job, and is skipped. A finished parent loses all its subkeys, even if its
-- result has expired. A late notice for it is dropped, as for any parent without a row (protocol §8).
-- KEYS[1] -> completed
-- ARGV -> id ...
-- returns how many of the jobs had anything stored
-- @include read_row
-- @include best_effort
local purged = 0
for _, id in ipairs(ARGV) do
  local row = row_of(id)
  if redis.call('EXISTS', row) == 0 and redis.call('UNLINK', row .. ':result', row .. ':dependencies') > 0 then
    purged = purged + 1
    redis.call('UNLINK', row .. ':info', row .. ':output', base .. 'by:' .. id)
    best_effort('ZREM', base .. 'completed', id)
    best_effort('ZREM', base .. 'completed:ends', id)
    redis.call('UNLINK', row .. ':processed', row .. ':expired', row .. ':failed', row .. ':unsuccessful')
  end
end
return purged
