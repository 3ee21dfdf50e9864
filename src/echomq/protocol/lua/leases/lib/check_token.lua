-- Return a job's attempts and the named fields, or nil and a refusal if the token is stale or the row is gone. An id
-- without a row is removed from `active` (protocol §5).
-- @include read_row

local function check_token(verb, id, token, ...)
  local row = read_row(id, 'attempts', ...)
  if not row then
    -- @include count_missing
    count_missing(redis.call('ZREM', base .. 'active', id))
    return nil, redis.error_reply('EMQSTALE job gone')
  end
  if row[1] ~= token then return nil, redis.error_reply('EMQSTALE ' .. verb .. ' token mismatch') end
  return row
end
