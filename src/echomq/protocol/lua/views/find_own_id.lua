#!lua flags=no-writes
-- find own id: look up a job by its own id (protocol §7).
-- KEYS[1] -> id:<text>
-- returns the job's id, or nil
-- @include own_id
return own_id_holder(KEYS[1])
