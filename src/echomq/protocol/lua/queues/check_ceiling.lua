#!lua flags=no-writes
-- check ceiling: check whether the queue's concurrency limit would allow another claim (protocol §7).
-- This only reads. A claim applies the limit in rate_ceiling_pause.lua, and ceiling.lua computes the free capacity.
-- KEYS[1] -> meta   KEYS[2] -> active
-- returns 0; EMQRATE at concurrency ceiling
-- @include ceiling
if (ceiling_room() or 1) < 1 then return redis.error_reply('EMQRATE at concurrency ceiling') end
return 0
