#!lua flags=allow-oom
-- cron cancel: delete a schedule from every registry; occurrences already enqueued stay (protocol §9).
-- KEYS[1] -> cron   KEYS[2] -> its record
-- ARGV[1] -> name
-- returns 1; 0 when there was none
-- @include delete_schedule
local kinds, found = { 'repeat', 'cron', 'plans' }, 0
for _, kind in ipairs(kinds) do redis.call('ZCARD', base .. kind) end
for _, kind in ipairs(kinds) do
  if delete_schedule(kind, ARGV[1]) then found = 1 end
end
return found
