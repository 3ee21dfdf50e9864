#!lua flags=allow-oom
-- extend many: set a new lease deadline for each job that is still active under its token (protocol §5).
-- Workers use renew_leases.lua instead, and this only for overdue renewals while they stop.
-- KEYS[1] -> active
-- ARGV[1] -> base (unused)   ARGV[2] -> lease ms   then id, token per job
-- returns the ids that were not extended: stale, not active or gone; ERR lease, ERR arity
-- @include lease
-- @include check_shape
-- @include read_row
local wrong = check_list_shape('extend_many', 2, 2)
if wrong then return wrong end
local deadline, refused = lease_until('extend', ARGV[2])
if not deadline then return refused end
local lost = {}
for i = 3, #ARGV, 2 do
  local id = ARGV[i]
  local row = read_row(id, 'attempts')
  if not row then
    -- @include count_missing
    count_missing(redis.call('ZREM', KEYS[1], id))
  end
  if row and row[1] == ARGV[i + 1] and redis.call('ZSCORE', KEYS[1], id) then
    redis.call('ZADD', KEYS[1], 'XX', deadline, id)
  else
    lost[#lost + 1] = id
  end
end
return lost
