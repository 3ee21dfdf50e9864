#!lua flags=allow-oom
-- flow withdraw: remove a death notice from the outbox if the child has been reprocessed since (protocol §8).
-- Used when the parent has that death on record but is waiting again. A later death has its own notice.
-- KEYS[1] -> flow:outbox of the child's queue
-- ARGV[1] -> the entry   ARGV[2] -> child
-- returns 1 outdated: the child is live or the entry is gone; 0 still valid, so deliver it
-- @include read_row
local row = read_row(ARGV[2], 'state')
if row and row[1] ~= 'dead' then
  redis.call('LREM', KEYS[1], 1, ARGV[1])
  return 1
end
return redis.call('LPOS', KEYS[1], ARGV[1]) and 0 or 1
