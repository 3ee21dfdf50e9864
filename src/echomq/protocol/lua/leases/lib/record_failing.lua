-- Record that a job has failed and will be retried at `due`, for the CLI to show (protocol §2). The entry is only a
-- hint. To keep completions cheap, it is not removed when the job ends, so readers check each job's row.
-- @include now
-- @include read_row
-- @include best_effort

local function record_failing(id, due)
  local failing, most, keep_ms = base .. 'metrics:failing', 200, 3600000
  if not best_effort('ZADD', failing, due, id) then return end
  for _, first in ipairs(redis.call('ZRANGE', failing, 0, 1)) do
    if (best_effort('HGET', row_of(first), 'state') or 'dead') == 'dead' then redis.call('ZREM', failing, first) end
  end
  redis.call('ZREMRANGEBYRANK', failing, 0, -most - 1)
  local ttl = due - now + keep_ms
  if redis.call('PTTL', failing) < ttl then best_effort('PEXPIRE', failing, string.format('%.0f', ttl)) end
end
