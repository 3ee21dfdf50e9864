-- Store the name of a job's latest memo entry in `reached` (protocol §15). The first call also removes the payload's
-- expiry, because a job that has started must not expire halfway through.
-- @include drop_expiry

local function note_reached(id, entry)
  if redis.call('HSET', row_of(id), 'reached', entry) == 1 then drop_expiry(id) end
end
