-- Note how far a job has come (protocol §15). From the first time on it has begun, so its payload loses its expiry.
-- @include drop_expiry
local function note_reached(id, entry)
  if redis.call('HSET', row_of(id), 'reached', entry) == 1 then drop_expiry(id) end
end
