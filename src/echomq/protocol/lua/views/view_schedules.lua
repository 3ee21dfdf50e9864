#!lua flags=no-writes
-- view schedules: read a page of schedules with their records, ordered by next run (protocol §9).
-- KEYS[1] -> repeat, or cron, which also covers plans
-- ARGV[1] -> how many bytes of a long value to return
-- ARGV[2...] -> how to select: `rank`, the first rank (ARGV[3]) and a count (ARGV[4]); or `name` and the name (ARGV[3])
-- ARGV[5] -> 1 to return only the template of each record
-- returns now ms, the total number of schedules, then a list per schedule: name, score, bytes of the template,
--   template, then field, value ... for the record's other fields
-- @include collect_garbage
-- @include best_effort
-- @include now
-- @include schedule_record
local cap, plans = tonumber(ARGV[1]), base .. 'plans'
local size, in_plans = redis.call('ZCARD', KEYS[1]), KEYS[1] == base .. 'cron' and redis.call('ZCARD', plans) or 0
local out = { now, size + in_plans }
local brief = ARGV[5] == '1'

local function add(registry, name, score)
  if not score or (registry == plans and registry_of(name) ~= 'plans') then return end
  local key, each, last = registry .. ':' .. name, { name, score, 0, '' }, 4
  local record = brief and { 'template', best_effort('HGET', key, 'template') or '' } or best_effort('HGETALL', key) or {}
  for n = 1, #record, 2 do
    local field, value = record[n], record[n + 1]
    if #value > cap and not (registry == plans and (field == 'line' or field == 'exclude')) then
      value = string.sub(value, 1, cap)
    end
    if field == 'template' then
      each[3], each[4] = #record[n + 1], value
    else
      each[last + 1], each[last + 2], last = field, value, last + 2
    end
  end
  out[#out + 1] = each
end

if ARGV[2] == 'name' then
  local registry = in_plans > 0 and base .. registry_of(ARGV[3]) or KEYS[1]
  add(registry, ARGV[3], redis.call('ZSCORE', registry, ARGV[3]))
  return out
end

local function range(registry, first, count) return redis.call('ZRANGE', registry, first, first + count - 1, 'WITHSCORES') end

local function goes_first(score, other) return score and (not other or tonumber(score) <= tonumber(other)) end

-- The page is a range of ranks in the merged order of two sorted sets, KEYS[1] and `plans`. Use a binary search to find
-- how many of the schedules before this page are in `plans`. That gives the page's start in both sets, which are then
-- merged from there.
local first, count = tonumber(ARGV[3]), tonumber(ARGV[4])
local low, high = 0, math.min(first, in_plans)
while low < high do
  local middle = math.floor((low + high) / 2)
  if goes_first(range(KEYS[1], first - middle - 1, 1)[2], range(plans, middle, 1)[2]) then high = middle else low = middle + 1 end
end
local own, more, i, j = range(KEYS[1], first - low, count), in_plans > 0 and range(plans, low, count) or {}, 1, 1
for _ = 1, math.min(count, (#own + #more) / 2) do
  if goes_first(own[i + 1], more[j + 1]) then
    add(KEYS[1], own[i], own[i + 1])
    i = i + 2
  else
    add(plans, more[j], more[j + 1])
    j = j + 2
  end
end
collect_garbage((#out - 2) * (brief and 0.5 or 1.5))
return out
