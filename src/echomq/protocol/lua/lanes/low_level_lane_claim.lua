#!lua flags=allow-oom
-- low level lane claim: claim the first job of the next open lane (protocol §6). A weighted claim instead takes up to
-- the lane's weight in jobs, as far as the lane's concurrency limit allows, and gives them all the same lease deadline.
-- This script implements `lanes.claim` and `lanes.claim_weighted`; an app's workers run claim.lua.
-- KEYS[1] -> ring     KEYS[2] -> active
-- ARGV[1] -> base (unused)   ARGV[2] -> lease ms   ARGV[3] -> `weighted`, or '' to claim one job
-- returns the reply of claim_reply.lua; its `why` is '' when a lane was served, else empty, paused, ceiling or rate
-- @include lease
-- @include lane_rotation
-- @include lane_weight
-- @include rate_ceiling_pause
-- @include claim_reply
-- @include caught_error
local refused
deadline, refused = lease_until('lane claim', ARGV[2])
if not deadline then return refused end
local room, why = allowed_claims(100000)

local function share(group) return ARGV[3] == 'weighted' and math.min(weight_of(group), room) or 1 end

if room > 0 then
  why = ''
  check_claim_types()
  read_settings()
  local served, found = pcall(from_lanes, share)
  put_back()
  if not served and taken == 0 then return caught_error(found) end
  if only_broken_lanes() then return caught_error(lane_error) end
  if taken == 0 then why = 'empty' end
  spend_rate(taken, has_expired)
end
return claim_reply(why)
