-- Return a refusal for an id outside the JOB namespace (protocol §1, §5). NUL is refused too, because it separates the
-- fields of an outbox entry.
local function check_job_id(id)
  if not string.find(id, '^JOB%Z*$') then
    return redis.error_reply('EMQKIND job id must be JOB-namespaced')
  end
end
