-- Store a job's latest entry in `reached` (protocol §15). The first one also removes the payload's expiry, because a
-- job that has begun must not expire halfway.
-- @include drop_expiry

local function note_reached(id, entry)
  if redis.call('HSET', row_of(id), 'reached', entry) == 1 then drop_expiry(id) end
end
