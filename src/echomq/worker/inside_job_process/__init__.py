"""The child's side of a job process. The worker's side is in `worker/child_processes/`."""
