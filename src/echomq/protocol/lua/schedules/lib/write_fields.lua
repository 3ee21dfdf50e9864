-- Write the field, value pairs that start at ARGV[first] to a schedule's record (protocol §9). An empty value removes
-- its field, except for the template.
local function write_fields(record, first)
  local kept, removed = {}, {}
  for i = first, #ARGV, 2 do
    if ARGV[i + 1] == '' and ARGV[i] ~= 'template' then
      removed[#removed + 1] = ARGV[i]
    else
      kept[#kept + 1], kept[#kept + 2] = ARGV[i], ARGV[i + 1]
    end
  end
  if #kept > 0 then redis.call('HSET', record, unpack(kept)) end
  if #removed > 0 then redis.call('HDEL', record, unpack(removed)) end
end
