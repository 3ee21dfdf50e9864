#!lua flags=allow-oom
-- obliterate rest: delete the keys of a paused queue that only SCAN finds: parents waiting for children in other
-- queues, subkeys of finished parents, stored results, orphaned deduplication keys (protocol §7). Anything reachable,
-- such as a job enqueued during the scan, is left to obliterate.lua, which deletes a set and its rows together. A lane
-- that is not listed anywhere is added to the ring, so that obliterate.lua finds it.
-- KEYS[1] -> meta
-- ARGV[1] -> force or ''   then the names of keys, without their base
-- returns the number of keys deleted; EMQSTATE not paused; EMQSTATE active jobs present
-- @include collect_garbage
-- @include obliterate_steps
-- @include obliterate_guard
-- @include best_effort
collect_garbage(12)
local refused = obliterate_guard(ARGV[1])
if refused then return refused end
delete_wrong_types()
local reached = { meta = true, ring = true, paused = true, ['flow:adding'] = true, [OUTBOX] = true, [COPIES] = true }
for _, names in ipairs({ PLACES, REGISTRIES, LANE_HASHES, HINTS }) do
  for _, name in ipairs(names) do reached[name] = true end
end

local function placed(id, group)
  for _, name in ipairs(PLACES) do
    if redis.call('ZSCORE', base .. name, id) then return true end
  end
  return group and best_effort('ZSCORE', lane_of(group), id)
end

-- Whether to skip a key because obliterate.lua will delete it.
local function stays(name)
  if reached[name] then return true end
  local lane = string.match(name, '^g:(.+):pending$')
  if lane then
    delete_broken_lane(lane)
    update_ring(lane, 0)
    return true
  end
  local kind, rest = string.match(name, '^([^:]+):(.*)$')
  if kind == 'repeat' or kind == 'cron' or kind == 'plans' then return redis.call('ZSCORE', base .. kind, rest) end
  if kind == 'flow' then
    local digest = string.match(rest, '^backup:(.+)$')
    if digest then return redis.call('ZSCORE', base .. COPIES, digest) end
    return best_effort('HEXISTS', base .. name, 'next') == 1
  end
  if kind == 'de' or kind == 'last' then
    local id = best_effort('GET', base .. name)
    local row = id and read_row(id, 'dedup', 'group')
    return row and row[1] == rest and placed(id, row[2])
  end
  if kind ~= 'job' then return false end
  local id = string.match(rest, '^[^:]*')
  local row = read_row(id, 'state', 'group')
  if not row then return false end
  if placed(id, row[2]) then return true end
  obliterate_job(id)
  return false
end

local gone = 0
for i = 2, #ARGV do
  if not stays(ARGV[i]) then
    redis.call('UNLINK', base .. ARGV[i])
    gone = gone + 1
  end
end
return gone
