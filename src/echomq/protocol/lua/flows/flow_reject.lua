#!lua flags=allow-oom
-- flow reject: move a malformed outbox entry to `flow:rejected`, which keeps the newest 1,000 (protocol §8).
-- KEYS[1] -> flow:outbox   KEYS[2] -> flow:rejected
-- ARGV[1] -> the entry   ARGV[2] -> how many entries were read, optional
-- returns 1; 0 if another pump has already removed the entry
-- @include key_prefix
-- @include take_entry
local rejected = base .. 'flow:rejected'
redis.call('LLEN', rejected)
if take_entry(KEYS[1], ARGV[1], ARGV[2]) == 0 then return 0 end
redis.call('LPUSH', rejected, ARGV[1])
redis.call('LTRIM', rejected, 0, 999)
return 1
