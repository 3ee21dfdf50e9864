"""Runs one job, from its payload to its outcome."""
