-- What a schedule remembers in case the server's clock has leapt ahead and comes back (protocol §9).
-- Note that the slots from `from` until before `to` were passed over. A hiccup just after a leap does not replace it.
local function note_gap(record, from, to)
  if to <= from then return end
  local first, last = string.match(redis.call('HGET', record, 'gap') or '', '^(%d+) (%d+)$')
  if first and to - last < 60000 and to - from < last - first then return end
  redis.call('HSET', record, 'gap', string.format('%.0f %.0f', from, to))
end

-- Whether a slot ran while the clock was ahead. `spans` is the record's `ran_ahead`.
local function ran_ahead(spans, slot)
  for first, last in string.gmatch(spans or '', '(%d+) (%d+)') do
    if slot >= tonumber(first) and slot <= tonumber(last) then return true end
  end
end
