-- The options that are stored as fields of a job's row, and that a copy of the job inherits (protocol §3).
local KEPT = { 'group', 'priority' }
