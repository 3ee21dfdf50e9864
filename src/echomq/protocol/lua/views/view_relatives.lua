#!lua flags=no-writes
-- view relatives: read the links between some jobs and their flows, so that whole flows can be retried (protocol §8).
-- KEYS[1] -> dead
-- ARGV -> ids
-- returns for each job with a row: id; 1 if dead or 0; the start of its error; `parent`, `parent_queue`,
--   `parent_policy` and `also`, or nil; how many children killed it by dying; 1 if it is dead and would wait for a
--   deleted child, or 0; 1 if it has gathered children (protocol §15), or 0
-- @include deleted_child
local out = {}
for _, id in ipairs(ARGV) do
  local row = read_row(
    id, 'state', 'last_error', 'parent', 'parent_queue', 'parent_policy', 'also', 'deleted_child', 'child_news'
  )
  if row then
    local dead = redis.call('ZSCORE', KEYS[1], id)
    out[#out + 1] = {
      id, dead and 1 or 0, string.sub(row[2] or '', 1, 32), row[3], row[4], row[5], row[6],
      best_effort('HLEN', row_of(id) .. ':failed') or 0, dead and deleted_child(id, row[7], row[2]) and 1 or 0,
      row[8] and 1 or 0,
    }
  end
end
return out
