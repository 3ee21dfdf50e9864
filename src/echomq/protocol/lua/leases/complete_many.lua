#!lua flags=allow-oom
-- complete many: complete several jobs in one call, each as `complete` would (protocol §5, §12.3).
-- Native version: EMQ.COMPLETEMANY, for active flat jobs that are in no flow and hold no deduplication key.
-- For a job with a callback, see complete.lua.
-- KEYS[1] -> active
-- ARGV -> id, token, result, ttl ms (0 keeps none), id, token ...
-- returns per job, in order: 1 completed, 2 completed with a parent notice in the outbox, 0 gone, or the text of a
--   refusal;
--   ERR arity, ERR ttl, EMQKIND, before the first write
-- @include check_shape
local wrong = check_list_shape('EMQ.COMPLETEMANY', 0, 4, 1)
if wrong then return wrong end
-- @include check_completions
-- @include complete_jobs
return check_completions('EMQ.COMPLETEMANY', 1) or complete_jobs(ARGV, 1)
