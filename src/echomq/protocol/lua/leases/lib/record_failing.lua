-- Record that a job has failed and will be retried at `due`, for the CLI to show (protocol §2). The entry is only a
-- hint. To keep completions cheap, it is not removed when the job ends, so readers check each job's row.
-- The set outlives the last due time by a week, because a pause or a backlog can keep a due job waiting.
-- @include now
-- @include read_row
-- @include best_effort
-- @include trim_hint

local function record_failing(id, due)
  local failing, most, keep_ms = base .. 'metrics:failing', 200, 7 * 86400000
  if not best_effort('ZADD', failing, due, id) then return end
  for _, first in ipairs(redis.call('ZRANGE', failing, 0, 1)) do
    if (best_effort('HGET', row_of(first), 'state') or 'dead') == 'dead' then redis.call('ZREM', failing, first) end
  end
  trim_hint('failing', most)
  local ttl = due - now + keep_ms
  if redis.call('PTTL', failing) < ttl then best_effort('PEXPIRE', failing, string.format('%.0f', ttl)) end
end
