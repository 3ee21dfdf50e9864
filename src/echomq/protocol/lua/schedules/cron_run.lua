#!lua
-- cron run: enqueue one extra occurrence with the schedule's options; its next run is unchanged (protocol §9).
-- KEYS[1] -> cron   KEYS[2] -> its record
-- ARGV[1] -> name   ARGV[2] -> its registry   ARGV[3] -> the stamp that was read   ARGV[4] -> fresh id
-- ARGV[5] -> payload
-- returns {admitted, ''}; {held, id} if that job holds the deduplication key; {duplicate, ''} if the id is taken;
--   {changed, ''} if the record is unreadable or changed since it was read; EMQKIND
-- @include now
-- @include check_job_id
-- @include id_is_taken
-- @include schedule_record
-- @include admit_job
-- @include unfinished_run
-- @include earlier_ids
-- @include occurrence_options
local id, record = ARGV[4], base .. ARGV[2] .. ':' .. ARGV[1]
local refused = check_job_id(id)
if refused then return refused end
if stamp_of(ARGV[2], ARGV[1]) ~= ARGV[3] then return { 'changed', '' } end
if id_is_taken(id) then return { 'duplicate', '' } end
if not is_record(record) then return { 'changed', '' } end
-- The extra occurrence replaces the previous one in `last_id`. So save the ids of the earlier occurrences that are
-- still unfinished, or the next scheduled run could not tell that it would overlap them.
local fields = ARGV[2] == 'repeat' and {} or stamped_fields(record, '')
local runs = (fields.overlap or fields.after_end) and unfinished_runs(fields, fields.last_id) or {}
local holder = admit_job(id, ARGV[5], occurrence_options(fields))
if holder ~= 1 then return { 'held', holder } end
if fields.overlap or fields.after_end then redis.call('HSET', row_of(id), 'run_of', ARGV[1]) end
local earlier = earlier_ids(unpack(redis.call('HMGET', record, 'last_id', 'earlier_ids')))
redis.call('HSET', record, 'last_id', id, 'earlier_ids', earlier, 'last_run_ms', string.format('%.0f', now))
redis.call('HDEL', record, 'last_late_ms', 'other_ids')
if runs[1] then redis.call('HSET', record, 'former_id', runs[1]) end
if runs[2] then redis.call('HSET', record, 'other_ids', table.concat(runs, ' ', 2)) end
return { 'admitted', '' }
