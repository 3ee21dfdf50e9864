#!lua flags=allow-oom
-- complete and claim: do complete_many.lua and then claim.lua in one call (protocol §5, §12.3).
-- Native version: EMQ.COMPLETEANDCLAIM, for the cases that both EMQ.COMPLETEMANY and EMQ.CLAIM handle.
-- KEYS[1] -> pending   KEYS[2] -> active
-- ARGV[1] -> lease ms  ARGV[2] -> n
-- then id, token, result, ttl ms (0 keeps none) per job
-- returns {the reply of complete_many.lua, the reply or error text of claim.lua}; ERR arity, ERR lease, ERR n,
--   ERR ttl, EMQKIND, before the first write
-- @include check_shape
local wrong = check_list_shape('EMQ.COMPLETEANDCLAIM', 2, 4, 2)
if wrong then return wrong end
-- @include check_completions
-- @include complete_jobs
-- @include claim_jobs
local refused = parse_claim_args('EMQ.COMPLETEANDCLAIM') or check_completions('EMQ.COMPLETEANDCLAIM', 3)
if refused then return refused end
local answers = complete_jobs(ARGV, 3)
local served, claims = pcall(claim_jobs)
if not served then claims = caught_error(claims) end
-- The completions pushed wakes for the lanes that they reopened. If the claim has since emptied the queue, remove those
-- wakes, because they would only cause empty claims. Older wakes stay, since they may announce a new due time.
if lane_wakes > 0 and redis.call('EXISTS', base .. 'pending', base .. 'ring') == 0 then
  best_effort('LPOP', base .. 'wake', lane_wakes)
end
return { answers, claims.err or claims }
