-- The checks that run before the first write when a job is added (protocol §5). The options are those of admit.lua.
-- @include check_types

-- Return the job's run-at time or nil; or nil and a refusal.
local function due_of(options)
  local mode = options.at and 'at' or options['in'] and 'in'
  if not mode then return end
  -- @include parse_due
  return parse_due('EMQ.SCHEDULE', mode, options[mode])
end

-- check_admission reads the keys that adding the job will write, so that a key of the wrong type fails the call before
-- any write. If the job has a lane, it returns how many of that lane's jobs can be claimed now.
local rules_checked

local function check_admission(options, due)
  if options.dedup then
    check_types('pending', 'schedule')
    redis.call('STRLEN', base .. 'de:' .. options.dedup)
  elseif due or not options.group then
    check_types(due and 'schedule' or 'pending')
  end
  if options.group and options.lane_rule and not rules_checked then
    rules_checked = redis.call('HLEN', base .. 'lanes:rules') + redis.call('ZCARD', base .. 'resting')
  end
  return check_lane_types(options.group)
end
