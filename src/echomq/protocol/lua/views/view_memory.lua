#!lua flags=no-writes
-- view memory: add up the bytes of these keys, by the state of the job that each belongs to (protocol §2). A key whose
-- job has no row counts as a result. Keys that belong to no job, or that are gone, are skipped.
-- KEYS[1] -> any key of the queue
-- ARGV -> key names, relative to base
-- returns {bytes of waiting and active jobs, of dead jobs, of results}
-- @include read_row
-- @include best_effort

-- MEMORY USAGE leaves out a key's entries in the server's tables of keys and expiries, and a job's entry in a sorted
-- set. These are their typical sizes.
local KEY_BYTES, EXPIRY_BYTES, SET_ENTRY_BYTES = 12, 12, 100
-- The fields of a row differ widely in size, so the default sample of five fields would be far off.
local FIELDS_SAMPLED = 1000

local waiting, dead, results = 0, 0, 0
for _, name in ipairs(ARGV) do
  local id, subkey = string.match(name, '^job:([^:]+)(.*)')
  id = id or string.match(name, '^by:(JOB%w+)$') or (string.sub(name, 1, 3) == 'id:' and best_effort('GET', base .. name))
  local bytes = id and redis.call('MEMORY', 'USAGE', base .. name, 'SAMPLES', FIELDS_SAMPLED)
  if bytes then
    -- A row is listed in the set of its state, and an `:info` in the two sets of completed jobs.
    local set_entries = subkey == '' and 1 or subkey == ':info' and 2 or 0
    bytes = bytes + KEY_BYTES + set_entries * SET_ENTRY_BYTES
    local row = read_row(id, 'state')
    if not row then
      results = results + bytes + EXPIRY_BYTES
    elseif row[1] == 'dead' then
      dead = dead + bytes
    else
      waiting = waiting + bytes
    end
  end
end
return { waiting, dead, results }
