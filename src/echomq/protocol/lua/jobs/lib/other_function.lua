-- Detect when two different job functions use the same deduplication key or own id, so that the sender can be warned
-- (protocol §7). Function names are JSON strings. If the key or the own id outlives its job, `by:<key>` or
-- `by:<job id>` holds the function name for the same length of time.
-- @include read_row
-- @include best_effort

local function job_name(payload) return string.match(payload or '', '^{"v":1,"job":(".-"),"') end

-- Return the function name of the job `holder`, if it differs from the name in `payload`.
local function other_function(holder, payload, note)
  local name, row = job_name(payload), read_row(holder, 'payload')
  local other = row and job_name(row[1]) or best_effort('GET', base .. 'by:' .. note)
  return name and other ~= name and other
end
