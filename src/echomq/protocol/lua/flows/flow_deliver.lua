#!lua flags=allow-oom
-- flow deliver: apply one outbox notice in the parent's queue (protocol §8). Safe to repeat, since a child counts once.
-- For a death, key types are checked at every level before any write.
-- KEYS[1] -> parent's row
-- ARGV[1] -> done or fail   ARGV[2] -> parent   ARGV[3] -> child   ARGV[4] -> result or error   ARGV[5] -> policy
-- ARGV[6] -> the word offer, optional: ignore a death if the parent has already recorded it and is waiting again. The
--   child may have been retried since, which the notice does not show; the caller then checks with flow_withdraw.lua
-- returns 1; the outbox entry left by the parent's own death, if any; 0 if an offered death was ignored
-- @include tell_parent
if ARGV[1] == 'done' then
  child_done(ARGV[2], ARGV[3], ARGV[4])
  return 1
end
check_ancestor_types(ARGV[3], { ARGV[2], ARGV[5] })
if ARGV[6] == 'offer' and ARGV[5] ~= 'id' and parent_awaiting(ARGV[2], ARGV[3]) == 'awaiting_children'
  and redis.call('HEXISTS', row_of(ARGV[2]) .. ':failed', ARGV[3]) == 1 then
  return 0
end
if child_dead(ARGV[2], ARGV[3], ARGV[5], ARGV[4]) then
  return tell_parent_dead(ARGV[2], redis.call('HGET', row_of(ARGV[2]), 'last_error')) or 1
end
return 1
