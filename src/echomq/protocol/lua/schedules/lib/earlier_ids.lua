-- Return a schedule's `earlier_ids` for when `last` stops being its last run: four ids, the newest first (protocol §9).
-- More would exceed the 64 bytes up to which the server keeps a hash compact.
local function earlier_ids(last, earlier)
  return string.sub(last and last .. ' ' .. (earlier or '') or earlier or '', 1, 59)
end
