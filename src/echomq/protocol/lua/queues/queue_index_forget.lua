-- queue index forget: remove queues that no longer exist from the index (protocol §2). A recently renewed entry stays,
-- because its sender may still assume that the queue is listed.
-- Like queue_index_add, it has no `#!lua` line.
-- KEYS[1] -> {emq}:queues
-- ARGV[1] -> how many ms an entry stays after it was renewed   then the names
-- returns 1; 0 if the server or the user cannot write
-- @include now

local function forget()
  for i = 2, #ARGV do
    local renewed = tonumber(string.match(redis.call('HGET', KEYS[1], ARGV[i]) or '', '^%d*')) or 0
    if now - renewed > tonumber(ARGV[1]) then redis.call('HDEL', KEYS[1], ARGV[i]) end
  end
end

return pcall(forget) and 1 or 0
