#!lua flags=no-writes
-- output read: read a page of a job's stored items (protocol §16). The page starts at the reader's position, or at the
-- first item if the stored items are from a different run. If the server has lost items that the reader has, another
-- run may get the same token, so the reply is an empty page without a token, and the reader begins again.
-- KEYS[1] -> row   KEYS[2] -> row:output   KEYS[3] -> dead
-- ARGV[1] -> id   ARGV[2] -> the token of the run that the reader follows, or ''   ARGV[3] -> how many of that run's
--   items the reader has
-- ARGV[4] -> maximum number of items   ARGV[5] -> the size in bytes at which the page ends
-- returns {the token of the items' run, items, 1 if the page is full, 1 if the job is dead or has no row}
-- @include key_prefix
local list = KEYS[1] .. ':output'
if redis.call('EXISTS', KEYS[1]) == 0 then return { ARGV[2], {}, 0, 1 } end
local token = redis.call('LINDEX', list, 0) or ARGV[2]
local first = 1 + (token == ARGV[2] and ARGV[3] or 0)
local is_dead = redis.call('ZSCORE', base .. 'dead', ARGV[1]) and 1 or 0
if first > 1 and redis.call('LLEN', list) < first then return { '', {}, 0, is_dead } end
local most_items, most_bytes = tonumber(ARGV[4]), tonumber(ARGV[5])
local items, bytes = {}, 0
-- The items may be large, so they are fetched a few at a time.
local FEW = 16
repeat
  local few = redis.call('LRANGE', list, first + #items, first + #items + FEW - 1)
  for _, item in ipairs(few) do
    items[#items + 1], bytes = item, bytes + #item
    if #items >= most_items or bytes >= most_bytes then return { token, items, 1, is_dead } end
  end
until #few < FEW
return { token, items, 0, is_dead }
