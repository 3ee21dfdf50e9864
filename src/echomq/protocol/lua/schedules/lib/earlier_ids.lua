-- Return a schedule's new `earlier_ids`, with the run `last` added at the front and at most four ids kept (protocol
-- §9).
-- More would exceed the 64 bytes up to which the server keeps a hash compact.
local function earlier_ids(last, earlier)
  return string.sub(last and last .. ' ' .. (earlier or '') or earlier or '', 1, 59)
end
