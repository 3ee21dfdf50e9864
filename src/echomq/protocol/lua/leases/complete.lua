#!lua flags=allow-oom
-- complete: complete one job and enqueue its callback, if any (protocol §5).
-- Workers use this only for a job that has a callback, or for a callback that they forwarded to another queue.
-- Otherwise they use complete_many.lua or complete_and_claim.lua.
-- KEYS[1] -> active   KEYS[2] -> row
-- ARGV[1] -> id       ARGV[2] -> token   ARGV[3] -> base (unused)
-- ARGV[4] -> result to keep, optional    ARGV[5] -> its ttl in ms, 0 keeps none
-- ARGV[6] -> id of the callback    ARGV[7] -> its payload    ARGV[8] -> its options; optional, enqueued only if the job
--   is completed
-- ARGV[9] -> optional: the job's claim time, if the job was only forwarded and its claim is refunded to the rate limit
-- returns 1; 0 gone; 2 completed with a parent notice in the outbox (only if a callback is given); EMQSTALE complete
--   token mismatch; EMQSTATE complete not active; ERR ttl; EMQKIND for the callback
-- @include parse_number
-- @include complete_jobs
-- @include enqueue_callback
local ttl = ARGV[5] or '0'
if not parse_number(ttl) then return redis.error_reply('ERR complete ttl must be a non-negative integer') end
local refused = check_callbacks(6, 6)
if refused then return refused end
local answer = complete_jobs({ ARGV[1], ARGV[2], ARGV[4] or '', ttl }, 1)[1]
if type(answer) == 'string' then return redis.error_reply(answer) end
if not ARGV[6] then return math.min(answer, 1) end
if answer > 0 then enqueue_callback(6) end
if answer > 0 and ARGV[9] then
  -- Included inside this block so that a call without a refund avoids the cost of defining these functions.
  -- @include refund_rate
  refund_rate(ARGV[9])
end
return answer
