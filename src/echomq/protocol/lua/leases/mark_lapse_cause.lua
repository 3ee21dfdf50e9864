#!lua flags=allow-oom
-- mark lapse cause: store a mark in each job's row (the field `run`) that decides how a stall is counted if the current
-- run's lease expires (protocol §12.5). The marks are:
-- `alone`: the job runs in a process by itself. This mark is refused once the lease has expired.
-- `crashed`: the job's process has died. This mark expires the lease at once.
-- `stopping`: the worker is shutting down. No other mark overwrites this one.
-- KEYS[1] -> active
-- ARGV[1] -> alone | crashed | stopping   then id, token per job
-- returns the ids that were not marked: stale, not active or gone; ERR arity
-- @include now
-- @include check_shape
-- @include read_row
local wrong = check_list_shape('mark_lapse_cause', 1, 2)
if wrong then return wrong end
local mark, lost = ARGV[1], {}
for i = 2, #ARGV, 2 do
  local id, token = ARGV[i], ARGV[i + 1]
  local row = read_row(id, 'attempts', 'run')
  local deadline = row and row[1] == token and redis.call('ZSCORE', KEYS[1], id)
  if deadline and (mark ~= 'alone' or tonumber(deadline) > now) then
    if row[2] ~= token .. ' stopping' then redis.call('HSET', row_of(id), 'run', token .. ' ' .. mark) end
    if mark == 'crashed' then redis.call('ZADD', KEYS[1], 'XX', now, id) end
  else
    lost[#lost + 1] = id
  end
end
return lost
