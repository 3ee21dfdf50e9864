-- Claim up to `limit` flat jobs, those without a lane, in the order of `pending` (protocol §5, §12.3).
-- @include activate_job
local pending = base .. 'pending'
-- The ids that from_flat last removed from the set, and how many of them it has handled.
local popped, at = {}, 0

local function from_flat(limit)
  while limit > 0 and #stuck < 1000 do
    local ids = redis.call('ZRANGE', pending, '0', math.min(limit, 1000) - 1)
    if #ids == 0 then return end
    redis.call('ZREMRANGEBYRANK', pending, '0', #ids - 1)
    local behind = #ids > 1 and redis.call('ZCARD', pending)
    popped = ids
    expect_jobs(#ids)
    for i = 1, #ids do
      at = i
      if activate_job(ids[i]) then
        limit = limit - 1
      elseif behind and redis.call('ZCARD', pending) > behind then
        -- This job died and released a parent, which may sort before the remaining ids. So put those ids back and read
        -- the set again.
        rare_paths().add_all_pending(pending, ids, i + 1)
        popped = {}
        break
      end
    end
  end
end
