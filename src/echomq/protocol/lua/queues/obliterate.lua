#!lua flags=allow-oom
-- obliterate: delete every key reachable from a paused queue's sets and lanes, at most `budget` jobs, lanes and
-- schedules per call (protocol §7). Lane counts stay correct between calls. A child of a parent in another queue leaves
-- a notice of its death.
-- KEYS[1] -> meta    KEYS[2] -> base key of the queue (any key of it)
-- ARGV[1] -> force or ''   ARGV[2] -> budget   ARGV[3] -> hold, optional: keep `meta`, so that the queue stays paused
-- returns 0 done; 1 call again; 2 call again after delivering the outbox and finishing the cross-queue flows that are
--   being added; EMQSTATE not paused; EMQSTATE active jobs present
-- @include collect_garbage
-- @include obliterate_steps
-- @include obliterate_guard
-- @include drop_lane_starts
collect_garbage(12)
local refused = obliterate_guard(ARGV[1])
if refused then return refused end
local left = tonumber(ARGV[2])
delete_wrong_types()

-- Delete a job, its result and its waiting ancestors, which are not listed in any set.
local function erase(id, is_active)
  local parent, parent_queue, group = unpack(read_row(id, 'parent', 'parent_queue', 'group') or {})
  obliterate_job(id)
  left = left - 1
  if is_active and group then
    delete_broken_lane(group)
    local before = lane_claimable(group)
    decrement_lane_active(group)
    update_ring(group, before)
  end
  local above = parent and not parent_queue and read_row(parent, 'state')
  if above and above[1] == 'awaiting_children' then erase(parent) end
end

local function empty(set, is_active)
  while left > 0 do
    local ids = redis.call('ZRANGE', set, 0, math.min(left, 1000) - 1)
    if #ids == 0 then return end
    redis.call('ZREMRANGEBYRANK', set, 0, #ids - 1)
    for _, id in ipairs(ids) do erase(id, is_active) end
  end
end

for _, digest in ipairs(redis.call('LPOP', base .. 'flow:adding', left) or {}) do
  redis.call('UNLINK', base .. 'flow:parts:' .. digest)
  left = left - 1
end
for _, name in ipairs(PLACES) do empty(base .. name, name == 'active') end

-- Delete the lanes listed in the key `name`, with their jobs. `command` is the server command that reads one lane from
-- that key. A lane is removed from the key only once it is empty, so that the next call finds it if the budget runs
-- out.
local function erase_lanes(command, name, ...)
  while left > 0 do
    local group = redis.call(command, base .. name, ...)
    if not group then return end
    delete_broken_lane(group)
    empty(lane_of(group))
    if redis.call('EXISTS', lane_of(group)) == 1 then return end
    if name == 'ring' then redis.call('RPOP', base .. 'ring') end
    for _, hash in ipairs(LANE_HASHES) do redis.call('HDEL', base .. hash, group) end
    redis.call('SREM', base .. 'paused', group)
    left = left - 1
  end
end

erase_lanes('LINDEX', 'ring', -1)
for _, name in ipairs(LANE_HASHES) do erase_lanes('HRANDFIELD', name) end
erase_lanes('SRANDMEMBER', 'paused')
if left > 0 then left = left - drop_lane_starts('+inf', left) end
for _, kind in ipairs(REGISTRIES) do
  while left > 0 do
    local names = redis.call('ZRANGE', base .. kind, 0, math.min(left, 1000) - 1)
    if #names == 0 then break end
    for _, name in ipairs(names) do
      redis.call('UNLINK', base .. kind .. ':' .. name)
      redis.call('ZREM', base .. kind, name)
      left = left - 1
    end
  end
end
for _, digest in ipairs(redis.call('ZRANGE', base .. COPIES, 0, 99)) do redis.call('ZADD', base .. COPIES, 0, digest) end
if redis.call('EXISTS', base .. OUTBOX, base .. COPIES) > 0 then return 2 end
if left <= 0 then return 1 end
for _, name in ipairs(HINTS) do redis.call('UNLINK', base .. name) end
if ARGV[3] ~= 'hold' then redis.call('UNLINK', base .. 'meta') end
return 0
