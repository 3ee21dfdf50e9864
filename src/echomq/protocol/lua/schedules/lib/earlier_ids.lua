-- Return a schedule's new `earlier_ids`, with the run `last` added at the front (protocol §9). At most four ids are
-- kept, because a value of over 64 bytes would make the server give up the hash's compact encoding.
local function earlier_ids(last, earlier)
  return string.sub(last and last .. ' ' .. (earlier or '') or earlier or '', 1, 59)
end
