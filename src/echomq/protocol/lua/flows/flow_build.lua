#!lua flags=allow-oom
-- flow build: do one step of creating the jobs of a large flow that was uploaded in parts, taking the oldest accepted
-- flow first (protocol §8). A step creates the rows of the next part, and keeps that part's leaf jobs in `flow:held`,
-- where they cannot be claimed. When no part is left, a step makes the leaves claimable. Any number of clients may call
-- this script at once.
-- KEYS[1] -> flow:adding
-- ARGV[1] -> the digest of the flow that the caller waits for, or '' for all
-- returns 1 if more steps are needed; 0 if done
-- @include add_flow_nodes
local MOVE = 500
local held, pending = base .. 'flow:held', base .. 'pending'

local function unfinished()
  if ARGV[1] == '' then return redis.call('EXISTS', KEYS[1]) end
  return redis.call('LPOS', KEYS[1], ARGV[1]) and 1 or 0
end

local function move_some(from, to)
  local ids, priorities = redis.call('ZRANGE', from, 0, MOVE - 1), {}
  if redis.call('ZCOUNT', from, 0, 0) < redis.call('ZCARD', from) then
    for i, score in ipairs(redis.call('ZMSCORE', from, unpack(ids))) do priorities[ids[i]] = negated(score) end
  end
  add_all_pending(to, ids, 1, priorities)
  redis.call('ZREMRANGEBYRANK', from, 0, MOVE - 1)
end

if unfinished() == 0 then return 0 end
check_types('pending', 'flow:held')
local parts = base .. 'flow:parts:' .. redis.call('LINDEX', KEYS[1], 0)
local number = redis.call('HGET', parts, 'next')
local part = number and redis.call('HGET', parts, number)
if part then
  local nodes, options = cmsgpack.unpack(part)
  add_flow_nodes(nodes, options or {}, true)
  redis.call('HDEL', parts, number)
  redis.call('HINCRBY', parts, 'next', 1)
  return 1
end
local leaves = redis.call('ZCARD', held)
if leaves > MOVE and redis.call('ZCARD', pending) <= MOVE then
  -- Merge the few pending jobs into `flow:held` and rename it to `pending`, which releases any number of leaves in one
  -- step.
  move_some(pending, held)
  redis.call('RENAME', held, pending)
else
  move_some(held, pending)
end
wake(leaves)
if redis.call('EXISTS', held) == 0 then
  redis.call('UNLINK', parts)
  redis.call('LPOP', KEYS[1])
end
return unfinished()
