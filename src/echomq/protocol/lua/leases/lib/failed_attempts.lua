-- Add a failed attempt to the row's field `tries`, which keeps the first attempt and the most recent ones (protocol
-- §3). If the same run is reported again, the new report replaces the old one. The exception is a report with a nil
-- `reason`, which means that the lease expired: it never replaces an earlier report.
-- `step` describes the step that raised the error, in the format that run_notes.py writes.
-- @include now
-- @include read_row

local function add_failed_attempt(id, token, reason, class, step)
  local row, lines, most = read_row(id, 'tries', 'started'), {}, 20
  for line in string.gmatch(row[1] or '', '[^\n]+') do lines[#lines + 1] = line end
  if string.match(lines[#lines] or '', '^%d+') == token then
    if not reason then return end
    lines[#lines] = nil
  end
  if #lines >= most then table.remove(lines, 2) end
  local run = string.match(row[2] or '', '^%d+') == token and row[2] or token
  lines[#lines + 1] = run .. '\t' .. string.format('%.0f', now) .. '\t' .. cjson.encode(reason or 'stalled')
  for _, more in ipairs({ class, step }) do
    if more == '' then break end
    lines[#lines] = lines[#lines] .. '\t' .. cjson.encode(more)
  end
  redis.call('HSET', row_of(id), 'tries', table.concat(lines, '\n'))
end
