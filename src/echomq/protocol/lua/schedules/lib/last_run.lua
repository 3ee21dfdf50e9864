-- Return the fields of a schedule's past runs and its placement, as field, value ..., to carry them to its next record.
-- @include best_effort

local function last_run_fields(record)
  local fields = {}
  for _, field in ipairs({
    'last_id', 'earlier_ids', 'last_run_ms', 'last_late_ms', 'since_ms', 'gap', 'ran_ahead', 'first_interval',
    'placed_from',
  }) do
    local value = best_effort('HGET', record, field)
    if value then fields[#fields + 1], fields[#fields + 2] = field, value end
  end
  return fields
end
