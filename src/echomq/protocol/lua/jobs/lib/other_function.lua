-- Detect when two different job functions use the same deduplication key or own id (protocol §7). Function names are
-- JSON strings. If the key or the own id outlives its job, `by:<key>` or `by:<job id>` holds the function name for the
-- same length of time.
-- @include read_row
-- @include best_effort

local function job_name(payload) return string.match(payload or '', '^{"v":1,"job":(".-"),"') end

-- A module may be imported with or without `src.`, as in default_names.py.
local function short_name(name) return (string.gsub(name, '^"src%.', '"')) end

-- Return a key with the name of the payload's function appended. No sender's key has a line break.
local function named_key(key, payload) return key .. '\n' .. short_name(job_name(payload) or '') end

-- Return the function name of the job `holder`, if it differs from the name in `payload`.
local function other_function(holder, payload, note)
  local name, row = job_name(payload), read_row(holder, 'payload')
  local other = row and job_name(row[1]) or best_effort('GET', base .. 'by:' .. note)
  return name and other and short_name(other) ~= short_name(name) and other
end
