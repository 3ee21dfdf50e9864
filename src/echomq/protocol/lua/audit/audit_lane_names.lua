#!lua flags=allow-oom
-- audit lane names: clean up the lanes in which the caller's search found no job (protocol §6, §12.1). This deletes
-- each lane's job count and rule, and also its name unless it has a setting. A lane that has received a job since the
-- search is left alone.
-- KEYS[1] -> any key of the queue
-- ARGV -> per lane: group, its job count before the search or ''
-- returns 1
-- @include collect_garbage
-- @include lane_names
-- @include lane_rules
collect_garbage(12)
for i = 1, #ARGV, 2 do
  local group = ARGV[i]
  if lane_idle(group) and (redis.call('HGET', base .. 'lanes:jobs', group) or '') == ARGV[i + 1] then
    write_rule(group, group, nil) -- also if another client has taken the lane out of `glimit`
    forget_lane(group)
  end
end
return 1
