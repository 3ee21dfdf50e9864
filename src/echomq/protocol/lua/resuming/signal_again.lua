#!lua flags=allow-oom
-- signal again: let a job wait a second time for a signal that has timed out (protocol §15). The timeout is stored as
-- an empty value in the signal's entry, which makes signal.lua refuse senders, so this moves the timeout to a separate
-- entry. Safe to repeat.
-- KEYS[1] -> row
-- ARGV[1] -> id   ARGV[2] -> token   ARGV[3] -> the signal's entry   ARGV[4] -> the entry for the timeout
-- ARGV[5..7] -> the run's last write: see last_write.lua
-- returns the run's standing; EMQSTALE job gone, EMQSTALE step token mismatch, EMQSTALE step write lost
-- @include run_standing
-- @include last_write
local signal, timeout = 'm:' .. ARGV[3], 'm:' .. ARGV[4]
local row, standing = run_standing(ARGV[1], ARGV[2], signal, timeout, 'memo', 'runs')
local signal_entry, timeout_entry, memo, runs = unpack(row or {})
local lost = row and check_last_write(ARGV[1], memo, runs, 5)
if lost then return lost end
if row and not timeout_entry and string.match(signal_entry or '', '^%d+ $') then
  redis.call('HSET', KEYS[1], timeout, signal_entry)
  redis.call('HDEL', KEYS[1], signal)
end
return standing
