-- A server that has lost a claim gives its token to the next one, so two workers may run a job under one token. The
-- worker that the row's `started` names keeps the job (protocol §7). `worker` is the caller's name, or '' for no
-- check.

local function runs_elsewhere(started, token, worker)
  if not started or (worker or '') == '' then return false end
  local started_token, started_by = string.match(started, '^(%d+) %S+ (.+)')
  return started_token == token and started_by ~= worker
end
