-- Return when the first jobs of a pending set became due, so that the caller can find the longest wait (protocol §7).
-- The result has {id, due ms, delay ms} per job, with 0 where unknown. The second return value is the oldest id or ''.
-- Within each priority, reading stops at the first job that was due as soon as it was created: the jobs after it were
-- created later, so none has waited longer. One script call reads at most 1 MiB of payloads.
-- @include priority_runs
-- @include read_row
-- @include best_effort
local payload_budget = 1048576

local function whole_ms(value) return type(value) == 'number' and value > 0 and value < 2 ^ 53 and value or 0 end

local function due_and_delay(id)
  local due = best_effort('HGET', row_of(id), 'due_ms')
  if due then return whole_ms(tonumber(due)), 0 end
  local size = best_effort('HSTRLEN', row_of(id), 'payload') or 0
  if size == 0 or size > payload_budget then return 0, 0 end
  payload_budget = payload_budget - size
  local payload = redis.call('HGET', row_of(id), 'payload')
  if not string.find(payload, '_ms"', 1, true) then return 0, 0 end
  local read, envelope = pcall(cjson.decode, payload)
  if not read or type(envelope) ~= 'table' then return 0, 0 end
  return whole_ms(envelope.at_ms), whole_ms(envelope.delay_ms)
end

local function head_times(key, most, size)
  local times, runs, oldest = {}, priority_runs(key, size or redis.call('ZCARD', key))
  for _, run in ipairs(runs) do
    for _, id in ipairs(redis.call('ZRANGE', key, run[1], math.min(run[1] + math.ceil(most / #runs) - 1, run[2]))) do
      local due, delay = due_and_delay(id)
      times[#times + 1] = { id, due, delay }
      if due + delay == 0 then break end
    end
  end
  return times, oldest
end
