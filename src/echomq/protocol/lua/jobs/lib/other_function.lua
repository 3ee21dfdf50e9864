-- Tell two functions apart that use one key or own id, so that the sender can be warned (protocol §7). Names are JSON
-- strings. Where the key or the own id outlasts its job, a key `by:<note>` keeps the name for as long.
-- @include read_row
-- @include best_effort

local function job_name(payload) return string.match(payload or '', '^{"v":1,"job":(".-"),"') end

-- Return the name of the job `holder`, if this payload has another.
local function other_function(holder, payload, note)
  local name, row = job_name(payload), read_row(holder, 'payload')
  local other = row and job_name(row[1]) or best_effort('GET', base .. 'by:' .. note)
  return name and other ~= name and other
end
