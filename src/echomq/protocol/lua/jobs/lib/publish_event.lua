-- Publish a JSON object of strings on the queue's channel (protocol §10). Events are delivered at most once, so if the
-- user may not publish, the event is dropped and the call goes on.
-- For the message that wakes clients that wait for a result, see publish_ended.lua.
-- @include key_prefix
-- @include best_effort

local function publish_event(event)
  best_effort('PUBLISH', base .. 'events', cjson.encode(event))
end
