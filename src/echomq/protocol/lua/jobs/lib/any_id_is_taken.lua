-- Whether any of the ids ARGV[first], ARGV[first + step] ... ARGV[last] has a row or a stored result. Checks at most
-- 1,000 ids, in one command.
-- @include read_row

local function any_id_is_taken(first, last, step)
  local keys, n = {}, 0
  for i = first, last, step do
    local row = row_of(ARGV[i])
    keys[n + 1], keys[n + 2] = row, row .. ':result'
    n = n + 2
  end
  return redis.call('EXISTS', unpack(keys)) > 0
end
