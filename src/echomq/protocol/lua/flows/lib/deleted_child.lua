-- Return the id of a deleted child that a dead parent would wait for forever if it were retried, or nil (protocol §8).
-- `named` and `last_error` are the fields `deleted_child` and `last_error` of the parent's row.
-- @include tell_parent
-- @include best_effort

local function deleted_child(id, named, last_error)
  -- 0.1 and 0.2 didn't store `deleted_child`, so also look for the child's id in the parent's error.
  local killer, reason = string.match(last_error or '', '^child (%w+) failed: (%l+)$')
  local deleted = named or (is_deletion(reason) and killer)
  -- If the child's id was taken, a row with that id is the other job's.
  if named and best_effort('HGET', row_of(id) .. ':failed', named) == ID_TAKEN then return named end
  -- The parent's row names only the child that was deleted last. Even if the parent has counted that child since, it
  -- may still wait for other deleted children. So test whether the parent has any outstanding child at all.
  if not deleted or redis.call('EXISTS', row_of(deleted)) == 1 then return nil end
  return (tonumber(redis.call('GET', row_of(id) .. ':dependencies') or nil) or 0) > 0 and deleted or nil
end
