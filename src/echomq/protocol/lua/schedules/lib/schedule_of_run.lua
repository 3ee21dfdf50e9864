-- Return the record and the registry of the schedule that a job's `run_of` names, if the schedule still exists and
-- still forbids overlapping runs (protocol §9).
-- @include schedule_record
-- @include unfinished_run

local function schedule_of_run(name)
  local kind = name and registry_of(name)
  local record = kind and stamped_fields(base .. kind .. ':' .. name, '', true)
  if record and (record.overlap or record.after_end) then return record, kind end
end
