-- A server that falls back to an earlier state may keep a run's claim, and lose what the run has written since. So a
-- run names its last write to the memo in each call, and records nothing once that write is gone (protocol §15). The
-- server keeps writes in order, so the last one vouches for all earlier ones.
-- @include read_row

-- Identify a load of the memo by the row's `memo` and `runs`: the run's token, and the time at which the run began. The
-- token alone would not do, because a server that has lost a claim gives the same token to the next one.
local function load_id(memo, runs)
  return string.match(memo or '', '^%d*') .. '@' .. string.match(runs or '', '^%d*')
end

-- Whether the run's last write is gone. `load` is the id of its load, or '' for no check. `entry` is the last entry that
-- it has written since, or ''. A cursor is overwritten, so it must also be as new as `at`, the time of that write.
local function has_lost_write(id, memo, runs, load, entry, at)
  if (load or '') == '' then return false end
  if load ~= load_id(memo, runs) then return true end
  if entry == '' then return false end
  if at == '' then return redis.call('HEXISTS', row_of(id), 'm:' .. entry) == 0 end
  return tonumber(string.match(redis.call('HGET', row_of(id), 'm:' .. entry) or '0', '^%d+')) < tonumber(at)
end
