-- Record that the job `id` prevents a schedule from running a slot (protocol §9). Unless the job ends first, the
-- schedule counts as blocked after three of its intervals, but at least five minutes and at most an hour. The entry is
-- only a hint, which readers verify.
-- @include now
-- @include key_prefix
-- @include best_effort

local function note_blocked(kind, name, record, id, gap_ms)
  if record.blocked_by ~= id then
    redis.call('HSET', base .. kind .. ':' .. name, 'blocked_by', id)
    best_effort('ZREM', base .. 'metrics:blocked', name)
  end
  best_effort('ZADD', base .. 'metrics:blocked', 'NX', now + math.min(math.max(3 * gap_ms, 300000), 3600000), name)
end
