#!lua flags=allow-oom
-- cancel job: make a job dead as cancelled, unless it is active (protocol §3). An active job gets a cancel request
-- instead, which is published as an event for its worker, and stored in the row for any later worker.
-- To delete a job instead, see remove.lua.
-- KEYS[1] -> row
-- ARGV[1] -> id   ARGV[2] -> reason
-- returns buried: the job is now dead as cancelled, also if it had failed; dead: it was cancelled or had expired
--   before, and is unchanged; requested; -1 no row
-- @include cancel_or_request
local id, reason = ARGV[1], ARGV[2]
local outcome = cancel_or_request(id, reason)
if outcome ~= 'dead' then return outcome end
local last_error = redis.call('HGET', KEYS[1], 'last_error') or ''
if string.find(last_error, '^cancelled') or string.find(last_error, '^expired: ') then return outcome end
-- The failure has been counted and announced, so the counters, its callback and its parent stay as they are.
redis.call('HSET', KEYS[1], 'last_error', reason .. ', after ' .. last_error, 'cancel', reason)
best_effort('ZREM', base .. 'metrics:died', id)
best_effort('ZADD', base .. 'withdrawn', now, id)
return 'buried'
