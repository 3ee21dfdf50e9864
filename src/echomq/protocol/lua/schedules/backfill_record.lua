#!lua flags=allow-oom
-- backfill record: note which jobs a backfill has sent, so that its outcomes can be shown (protocol §2). The list keeps
-- the newest 10,000 entries, which is the size of the largest backfill, for 30 days after its last write.
-- KEYS[1] -> backfills:<name>
-- ARGV -> for each job, its scheduled time in ms, a space and its id
-- returns 1
redis.call('RPUSH', KEYS[1], unpack(ARGV))
redis.call('LTRIM', KEYS[1], -10000, -1)
return redis.call('PEXPIRE', KEYS[1], 30 * 86400000)
