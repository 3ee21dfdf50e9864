-- Record in `owed` that an app's job has died, so that a worker enqueues its on_dead callback (protocol §5). The entry
-- is id, attempts, failures, stalled, time of death and length of the reason, each followed by NUL, then the reason and
-- the payload. If the payload names no callback, only the job's name is stored, which lets the worker check whether its
-- code defines one.
-- @include read_row
-- @include now
-- @include best_effort

-- Return the job's name as JSON, or nil if the payload is not an envelope (protocol §13). A job without an envelope
-- must get no entry in `owed`, because no worker would ever remove that entry. If the payload starts the way that this
-- client writes envelopes, with any version number, the name is extracted without decoding the JSON.
local function name_in_envelope(payload)
  local name = string.match(payload, '^{"v":%d+,"job":("[^"\\]*")')
  if name or not string.find(payload, '"v"', 1, true) then return name end
  local is_json, members = pcall(cjson.decode, payload)
  if is_json and type(members) == 'table' and members.v == 1 and type(members.job) == 'string' then
    return cjson.encode(members.job)
  end
end

local function owe_callback(id, reason)
  local payload, attempts, failures, stalled = unpack(read_row(id, 'payload', 'attempts', 'failures', 'stalled') or {})
  local name = payload and name_in_envelope(payload)
  if not name then return end
  if not string.find(payload, '"on_dead":', 1, true) then payload = '{"v":1,"job":' .. name .. '}' end
  local head = { id, attempts or '0', failures or '0', stalled or '0', string.format('%.0f', now), #reason, '' }
  best_effort('RPUSH', base .. 'owed', table.concat(head, '\0') .. reason .. payload)
end
