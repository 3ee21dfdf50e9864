#!lua flags=no-writes
-- find capable worker: look for another live worker that can run a job which the caller cannot (protocol §5). The
-- search runs on the server because the heartbeats of a thousand workers take megabytes.
-- KEYS[1] -> workers
-- ARGV[1] -> the caller's name   ARGV[2] -> its digest   ARGV[3] -> the job's name, as a JSON string
-- ARGV[4] -> what the caller lacks: name, process or signature   ARGV[5] -> for how many ms a heartbeat counts
-- returns 1 if there is such a worker or 0; 1 if it recalls declined jobs or 0; the number of live workers
-- @include now
-- @include key_prefix
local name, lacks, live_ms = cjson.decode(ARGV[3]), ARGV[4], tonumber(ARGV[5])

local function has_name(names)
  for _, listed in ipairs(names or {}) do
    if listed == name then return true end
  end
end

local function has_text(heartbeat, text) return string.find(heartbeat, text, 1, true) end

-- Decoding is slow, so most heartbeats are ruled out by a search of their text.
local function is_capable(heartbeat, has_digest)
  local differs = has_digest and not has_text(heartbeat, ARGV[2])
  if lacks == 'signature' and not differs then return false end
  -- A worker with too many names lists none. It may know the job if its code differs, or if the caller knows the job.
  local may_know = not has_text(heartbeat, '"jobs":') and (differs or (has_digest and lacks == 'process'))
  if not may_know and not has_text(heartbeat, ARGV[3]) then return false end
  local info = cjson.decode(heartbeat)
  return (may_know or has_name(info.jobs)) and not has_name(info.cannot_run)
end

local live = redis.call('ZRANGE', base .. 'workers', now - live_ms, now + live_ms, 'BYSCORE')
for _, worker in ipairs(live) do
  local heartbeat = redis.call('HGET', base .. 'workers:info', worker) or ''
  local has_digest = has_text(heartbeat, '"signatures":')
  local is_readable, capable = pcall(is_capable, heartbeat, has_digest)
  if is_readable and capable and worker ~= ARGV[1] then return { 1, has_digest and 1 or 0, #live } end
end
return { 0, 0, #live }
