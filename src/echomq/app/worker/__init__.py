"""The worker process, its supervisor and its job processes."""
