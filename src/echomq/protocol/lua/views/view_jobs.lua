#!lua flags=no-writes
-- view jobs: atomically read the fields that a listing shows for the given job ids (protocol §7).
-- For everything about one job, see view_job.lua.
-- KEYS[1] -> any key of the queue
-- ARGV[1], ARGV[2] -> how many bytes of a long value, and of the error, to return   ARGV[3] ... -> ids
-- returns now ms, then the result of describe_job for each job
-- @include now
-- @include describe_job
local out = { now }
for i = 3, #ARGV do out[i - 1] = describe_job(ARGV[i], tonumber(ARGV[1]), tonumber(ARGV[2])) end
return out
