-- Delay an active job until `due` (protocol §5, §6). With `in_order`, its lane waits for it. With `refund`, its claim at
-- the time `claimed` is refunded to the rate limits. Returns nil on success, or else the reply from hand_back.
-- @include delay_job
-- @include refund_rate

local function put_off_job(id, token, due, in_order, claimed, refund)
  local group = best_effort('HGET', row_of(id), 'group')
  if in_order and group then
    -- Included inside this block so that only jobs in ordered lanes pay the cost of defining these functions.
    -- @include keep_place
    check_rule_types()
    local reply, _, opened = hand_back('delay', id, token, 'pending')
    if reply then return reply end
    wake_freed(1, keep_place(id, group, due, '', opened, claimed))
  else
    local reply = delay_job(id, token, due)
    if reply then return reply end
  end
  if refund then refund_unstarted(id, claimed, group) end
end
