-- Callbacks are enqueued, without a lane, in the step that settles their job (docs/protocol.md). One whose id is taken
-- is skipped, and an empty id means no callback.
-- Call check_callbacks before the first write: it returns a refusal if an id, payload pair in ARGV has a bad id.
-- @include check_job_id
-- @include id_is_taken
-- @include check_types
-- @include wake
local function check_callbacks(first, last)
  for i = first, last, 2 do
    if ARGV[i] and ARGV[i] ~= '' then
      local refused = check_job_id(ARGV[i])
      if refused then return refused end
      check_types('pending')
    end
  end
end
local function enqueue_callback(id, payload)
  if not id or id == '' or id_is_taken(id) then return end
  -- @include new_job
  new_job(id, payload)
  wake(1)
end
