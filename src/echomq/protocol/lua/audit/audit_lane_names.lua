#!lua flags=allow-oom
-- audit lane names: delete the records of lanes that the caller found empty, unless a job was added to them since
-- (protocol §6, §12.1).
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
    write_rule(group, group, nil) -- also if an older version has taken the lane out of `glimit`
    forget_lane(group)
  end
end
return 1
