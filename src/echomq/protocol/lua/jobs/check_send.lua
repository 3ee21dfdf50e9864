#!lua
-- check send: change nothing, but be refused whenever a job for this queue would be (protocol §5).
-- KEYS[1] -> pending
-- returns 1; the server's own refusal of a write, such as OOM, READONLY or NOREPLICAS
-- @include key_prefix
redis.call('SET', base .. '-', '', 'XX') -- the guard key never exists
return 1
