-- Return the options of a schedule's occurrences for admit_job (protocol §9). Some options are separate fields of the
-- record, and the others are a JSON object in its field `options`.
local function occurrence_options(record)
  local readable, more = pcall(cjson.decode, record.options or '{}')
  for name, value in pairs(readable and type(more) == 'table' and more or {}) do
    if type(value) == 'string' then record[name] = record[name] or value end
  end
  return record
end
