#!lua flags=no-writes
-- find own id: the job that has an own id (protocol §7).
-- KEYS[1] -> id:<text>
-- returns its id, or nil
-- @include own_id
return own_id_holder(KEYS[1])
