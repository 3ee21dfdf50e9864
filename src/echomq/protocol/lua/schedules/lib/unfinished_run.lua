-- Find the occurrences of a schedule that have not ended yet (protocol §9). Dead and deleted jobs count as ended.
-- @include job_place

local function unfinished(id)
  local row = id and read_row(id, 'state', 'group')
  if not row then return nil end
  if place_of(id, row[2]) or redis.call('ZSCORE', base .. 'schedule', id) or row[1] == 'awaiting_children' then return id end
end

-- Return the ids of a schedule's unfinished occurrences, oldest first. The candidates are the last occurrence, and any
-- that were still unfinished when cron_run.lua added an extra one.
local function unfinished_runs(record, last)
  local ids = {}
  for id in string.gmatch(table.concat({ record.former_id or '', record.other_ids or '', last or '' }, ' '), '%w+') do
    ids[#ids + 1] = unfinished(id)
  end
  return ids
end
