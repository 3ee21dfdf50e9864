#!lua flags=no-writes
-- check ceiling: whether a claim would pass the concurrency ceiling (protocol §7).
-- KEYS[1] -> meta   KEYS[2] -> active
-- returns 0; EMQRATE at concurrency ceiling
-- @include ceiling
if (ceiling_room() or 1) < 1 then return redis.error_reply('EMQRATE at concurrency ceiling') end
return 0
