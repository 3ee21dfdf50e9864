#!lua flags=allow-oom
-- reassign: move a pending job to another lane (protocol §6).
-- KEYS[1] -> row   KEYS[2] -> lane of dst   KEYS[3] -> ring   KEYS[4] -> paused   KEYS[5] -> glimit   KEYS[6] -> gactive
-- KEYS[7] -> wake
-- ARGV[1] -> id    ARGV[2] -> dst   ARGV[3] -> base (unused)
-- returns 1; 0 same lane; -1 no row or no group; -2 not pending
-- @include job_place
-- @include make_pending
-- @include check_types
-- @include wake
-- @include lane_names
local id, dst = ARGV[1], ARGV[2]
local row = read_row(id, 'group')
if not row or not row[1] then return -1 end
if not redis.call('ZSCORE', lane_of(row[1]), id) then return -2 end
if row[1] == dst then return 0 end
check_types('pending')
local before = check_lane_types(row[1])
check_lane_types(dst)
leave_place(id, row[1], 'pending')
redis.call('HSET', row_of(id), 'group', dst)
uncount_lane_job(row[1])
count_lane_job(dst)
wake(make_pending(id, dst) + lane_claimable(row[1]) - before)
return 1
