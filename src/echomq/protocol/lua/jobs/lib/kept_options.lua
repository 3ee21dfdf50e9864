-- The options that stay in a job's row under their own names, and that a copy of the job gets too (protocol §3).
local KEPT = { 'group', 'priority' }
