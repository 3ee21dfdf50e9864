-- Trim the sorted set `metrics:<name>` to its `most` highest scores. The highest score ever dropped is kept in the field
-- `<name>_dropped` of `metrics:failed`, so that readers can tell whether the set is complete (protocol §2).
-- @include key_prefix
-- @include best_effort

local function trim_hint(name, most)
  local key, counts, field = base .. 'metrics:' .. name, base .. 'metrics:failed', name .. '_dropped'
  local dropped = redis.call('ZRANGE', key, -most - 1, -most - 1, 'WITHSCORES')[2]
  if not dropped then return end
  redis.call('ZREMRANGEBYRANK', key, 0, -most - 1)
  local before = tonumber(best_effort('HGET', counts, field) or nil) or 0
  if tonumber(dropped) > before then best_effort('HSET', counts, field, dropped) end
end
