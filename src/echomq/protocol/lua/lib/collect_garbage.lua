-- Run an incremental garbage collection step, for scripts that are called many times in a row. Otherwise garbage piles
-- up and is freed in a single call, which then takes several times as long. `kb` is roughly how much garbage this call
-- creates. Managed services may disable `collectgarbage`.
local function collect_garbage(kb)
  if kb > 0 then pcall(function() collectgarbage('step', kb) end) end
end
