-- Bookkeeping that lets a schedule recover if the server's clock jumps ahead and is later corrected (protocol §9).
-- note_gap stores in the schedule's field `gap` that the slots from `from` up to but excluding `to` were skipped. Only
-- one gap is stored. A new gap replaces it, unless the new gap is shorter and ends less than a minute after it.
local function note_gap(record, from, to)
  if to <= from then return end
  local first, last = string.match(redis.call('HGET', record, 'gap') or '', '^(%d+) (%d+)$')
  if first and to - last < 60000 and to - from < last - first then return end
  redis.call('HSET', record, 'gap', string.format('%.0f %.0f', from, to))
end

-- Whether a slot already ran while the server's clock was wrongly ahead. `spans` is the record's `ran_ahead`.
local function ran_ahead(spans, slot)
  for first, last in string.gmatch(spans or '', '(%d+) (%d+)') do
    if slot >= tonumber(first) and slot <= tonumber(last) then return true end
  end
end
