#!lua flags=allow-oom
-- take wakes: pop one wake from each of many queues, without waiting (protocol §12.2).
-- Lists that cannot be read are skipped.
-- KEYS -> the wake lists
-- returns the lists that had a wake
-- @include best_effort
local woken = {}
for _, key in ipairs(KEYS) do
  if best_effort('LPOP', key) then woken[#woken + 1] = key end
end
return woken
