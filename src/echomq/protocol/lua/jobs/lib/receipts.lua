-- A receipt records that a stored call was admitted, so that any process can tell a repeated send from another job with
-- the same id (protocol §1). For the client's side, see app/client/receipts.py. These functions take a job's options:
-- `receipt` is `<the call's original id>:<token>`, and `receipt_since` is the earliest time at which the call can have
-- been sent. A first try has no `receipt_since`. If the sender chose the id, the token begins with `-`.
-- @include read_row
-- @include now
local RECEIPT_MS, OWN_ID_RECEIPT_MS, LONGEST_RECEIPT_MS = 600000, 3600000, 86400000

local function receipt_key(options) return base .. 'receipt:' .. options.receipt end

-- Return the id that the call was admitted under, or false if it has no receipt.
local function read_receipt(options) return redis.call('GET', receipt_key(options)) end

-- Return for how much longer a missing receipt proves that the call was not admitted under `id`. Only the receipt can
-- identify a job that got another id, so that receipt is kept longest.
local function proof_ms(id, options)
  if id ~= string.sub(options.receipt, 1, #id) then return LONGEST_RECEIPT_MS end
  return (options.receipt_since or now) + RECEIPT_MS - now
end

-- For a call that has no receipt and whose id is taken, return whether the id is certainly another job's. A job that
-- still has a row is recognized by the token in its payload, even if it was sent without a receipt.
local function is_another_job(id, options)
  local token = string.sub(options.receipt, #id + 2)
  if string.sub(token, 1, 1) == '-' then return false end
  local row = read_row(id, 'payload')
  if not row then return proof_ms(id, options) > 0 end
  return not string.find(row[1] or '', token, 1, true)
end

-- For a duplicate, `id` is the holder's. Keys drop sends in great numbers, so those receipts are kept only briefly.
-- A job with an own id may keep no result, and then only its receipt shows that it was sent (protocol §14).
local function write_receipt(id, options, is_brief)
  local least_ms = options.own_id and OWN_ID_RECEIPT_MS or RECEIPT_MS
  local ttl = math.min(math.max(is_brief and 0 or proof_ms(id, options), least_ms), LONGEST_RECEIPT_MS)
  redis.call('SET', receipt_key(options), id, 'PX', ttl)
end
