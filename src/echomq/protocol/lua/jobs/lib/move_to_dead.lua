-- Make a job dead and notify its parent (protocol §3, §5, §8). The caller has removed the job from its set, and got
-- `has_parent` from check_parent_types before the first write. For `has_callback`, see mark_dead.
-- @include tell_parent

local function move_to_dead(id, reason, has_parent, has_callback)
  mark_dead(id, reason, has_callback)
  if has_parent then tell_parent_dead(id, reason) end
end
