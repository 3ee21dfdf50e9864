-- Publish the ids of jobs that ended, separated by spaces, on the queue's `results` channel (docs/protocol.md). This is
-- only a hint: waiting clients also poll.
-- For the events that observers subscribe to, see publish_event.lua.
-- @include key_prefix
-- @include best_effort

local function publish_ended(ids)
  if #ids > 0 then best_effort('PUBLISH', base .. 'results', table.concat(ids, ' ')) end
end
