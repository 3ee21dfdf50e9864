-- Return a refusal if the queue is in use (protocol §7). A `meta` of the wrong type counts as paused, since it stops
-- all claims. An `active` of the wrong type counts as empty.
-- @include key_prefix
-- @include best_effort

local function obliterate_guard(force)
  if best_effort('HEXISTS', base .. 'meta', 'paused') == 0 then return redis.error_reply('EMQSTATE not paused') end
  if force ~= 'force' and (best_effort('ZCARD', base .. 'active') or 0) > 0 then
    return redis.error_reply('EMQSTATE active jobs present')
  end
end
