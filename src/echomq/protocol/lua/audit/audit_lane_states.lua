#!lua flags=no-writes
-- audit lane states: read the per-lane values that an audit compares (protocol §12.1).
-- KEYS[1] -> any key of the queue
-- ARGV[1] -> open, active or unused   then groups
-- returns group, value pairs, which depend on ARGV[1]. A lane's state is the hash that lane_state.lua computes.
--   open: the state of each open lane.
--   active: each lane's state, a space and its stored count of active jobs (`gactive`).
--   unused: the stored job count, or '', of each lane that may need cleaning up. Such a lane has no pending or active
--     jobs, and either still has a job count or a rule from a send, or has no setting that would keep its name.
-- @include collect_garbage
-- @include lane_state
-- @include lane_names
collect_garbage(12)
local read = {}

function read.open(group)
  local readable, open = pcall(lane_open, group)
  return readable and open and lane_state(group)
end

function read.active(group) return lane_state(group) .. ' ' .. (redis.call('HGET', base .. 'gactive', group) or '0') end

function read.unused(group)
  if not lane_idle(group) then return false end
  return redis.call('HGET', base .. 'lanes:jobs', group)
    or (redis.call('HEXISTS', base .. 'lanes:rules', group) == 1 or not lane_has_setting(group)) and ''
end

local out = {}
for i = 2, #ARGV do
  local value = read[ARGV[1]](ARGV[i])
  if value then
    out[#out + 1] = ARGV[i]
    out[#out + 1] = value
  end
end
return out
