-- Note in `owed` that an app's job has died, for a worker to enqueue its on_dead callback (protocol §5). The entry is id,
-- attempts, failures, stalled, time of death and length of the reason, each followed by NUL, then the reason and the
-- payload. If that names no callback, the worker's code still may, and the job's name is enough to find out.
-- @include read_row
-- @include now
-- @include best_effort

local function owe_callback(id, reason)
  local row = read_row(id, 'payload', 'attempts', 'failures', 'stalled')
  local payload = row and row[1]
  if payload and not string.find(payload, '"on_dead":', 1, true) then
    local name = string.find(payload, '^%s*{') and string.match(payload, '"job"%s*:%s*(".-[^\\]")')
    payload = name and '{"v":1,"job":' .. name .. '}'
  end
  if not payload then return end
  local head = { id, row[2] or '0', row[3] or '0', row[4] or '0', string.format('%.0f', now), #reason, '' }
  best_effort('RPUSH', base .. 'owed', table.concat(head, '\0') .. reason .. payload)
end
