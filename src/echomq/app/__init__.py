"""Defines, sends and reads jobs, in any program. What only a worker needs is in `worker/`."""
