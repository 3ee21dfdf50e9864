-- The order of a list of declined jobs (protocol §5). All members of `declined:order:<list>` have the score 0, so they
-- sort by their bytes: `<group or nothing> <1000 minus priority> <id>`. That is the order of each lane's pending jobs.
-- @include key_prefix
local KEEP_MS = 600000 -- the TTL of the lists and their keys

local function order_of(list) return base .. 'declined:order:' .. list end

local function add_to_order(list, id, group, priority)
  local member = string.format('%s %04.0f %s', group or '', 1000 - (tonumber(priority or nil) or 0), id)
  redis.call('ZADD', order_of(list), 0, member)
  redis.call('PEXPIRE', order_of(list), KEEP_MS)
end

-- Return a member's group or '', and its id.
local function parse_member(member) return string.match(member, '^(%S*) %S* (.*)$') end

local function remove_entry(list, member)
  redis.call('ZREM', order_of(list), member)
  redis.call('ZREM', base .. 'declined:' .. list, (select(2, parse_member(member))))
end
