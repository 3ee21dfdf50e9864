-- Remove up to `most` jobs from the list of completed jobs, and return how many (protocol §3). Jobs whose `:info` copy
-- has expired are removed first. Then, while the list is over the queue's `completed_max`, the jobs closest to expiry
-- are removed with their copies. Stored results are kept.
-- @include now
-- @include read_row
-- @include best_effort
local COMPLETED, COMPLETED_ENDS = base .. 'completed', base .. 'completed:ends'

local function trim_completed(most)
  local over = best_effort('ZCOUNT', COMPLETED_ENDS, '-inf', string.format('(%.0f', now)) or 0
  local expired, limit = over, tonumber(best_effort('HGET', base .. 'meta', 'completed_max') or nil)
  if limit and limit >= 0 then over = math.max(over, (best_effort('ZCARD', COMPLETED_ENDS) or 0) - math.floor(limit)) end
  if over < 1 then return 0 end
  local ids = redis.call('ZRANGE', COMPLETED_ENDS, 0, math.min(over, most) - 1)
  for i = expired + 1, #ids do redis.call('UNLINK', row_of(ids[i]) .. ':info') end
  best_effort('ZREM', COMPLETED, unpack(ids))
  redis.call('ZREMRANGEBYRANK', COMPLETED_ENDS, 0, #ids - 1)
  return #ids
end
