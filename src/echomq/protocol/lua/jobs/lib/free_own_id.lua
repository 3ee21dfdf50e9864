-- Free an own id for the job `id`, which is sent with the option `replace` (protocol §7). An unfinished holder is
-- cancelled. One that has ended stays as it is, but can no longer be retried. A job of a different function keeps the
-- own id, unless `replace` lists that function.
-- @include own_id
-- @include cancel_or_request
-- @include check_admission

local function free_own_id(id, payload, options, due)
  local key = base .. 'id:' .. options.own_id
  local holder = own_id_holder(key)
  local other = holder and other_function(holder, payload, holder)
  if not holder or (other and not string.find(options.replace, other, 1, true)) then return end
  check_admission(options, due) -- so that a send that fails cancels nothing
  if cancel_or_request(holder, 'cancelled: replaced by ' .. id) ~= -1 then
    redis.call('HSET', row_of(holder), 'replaced_by', id)
  end
  redis.call('DEL', key)
end
