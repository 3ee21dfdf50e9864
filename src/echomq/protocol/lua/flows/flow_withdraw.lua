#!lua flags=allow-oom
-- flow withdraw: remove a death notice from the outbox if the child has been retried since (protocol §8). Used when the
-- parent has already recorded that death but is waiting again. If the child dies again, it sends a new notice.
-- KEYS[1] -> flow:outbox of the child's queue
-- ARGV[1] -> the entry   ARGV[2] -> child   ARGV[3] -> how many entries were read, optional
-- returns 1 outdated: the child is live or the entry is gone; 0 still valid, so deliver it
-- @include read_row
-- @include take_entry
local row = read_row(ARGV[2], 'state')
if row and row[1] ~= 'dead' then
  take_entry(KEYS[1], ARGV[1], ARGV[3])
  return 1
end
return redis.call('LPOS', KEYS[1], ARGV[1], 'MAXLEN', ARGV[3] or 0) and 0 or 1
