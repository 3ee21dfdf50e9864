-- A server that falls back to an earlier state may keep a run's claim, and lose what the run has written since. So a
-- run names its last write to the memo in each call, and records nothing once that write is gone (protocol §15). The
-- server keeps writes in order, so the last one vouches for all earlier ones.
-- @include read_row

-- Identify a load of the memo by the row's `memo` and `runs`: the run's token, and the time at which the run began. The
-- token alone would not do, because a server that has lost a claim gives the same token to the next one.
local function load_id(memo, runs)
  return string.match(memo or '', '^%d*') .. '@' .. string.match(runs or '', '^%d*')
end

-- Return a refusal if the run's last write is gone. Three arguments from `first` on name it: the id of the run's load,
-- or '' for no check; the last entry that it has written since, or ''; and for a cursor, which is overwritten, the time
-- of that write. `cursor` is that cursor's field, if the caller has read it already.
local function check_last_write(id, memo, runs, first, cursor)
  local load, entry, at = ARGV[first], ARGV[first + 1], ARGV[first + 2]
  if load == '' then return nil end
  local is_there = load == load_id(memo, runs)
  if is_there and at ~= '' then
    cursor = cursor or redis.call('HGET', row_of(id), 'm:' .. entry) or '0'
    is_there = tonumber(string.match(cursor, '^%d+')) >= tonumber(at)
  elseif is_there and entry ~= '' then
    is_there = redis.call('HEXISTS', row_of(id), 'm:' .. entry) == 1
  end
  return not is_there and redis.error_reply('EMQSTALE step write lost') or nil
end
