"""Runs an app's jobs: the worker, its supervisor and its job processes."""
