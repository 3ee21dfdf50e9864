"""Runs one scenario on simulated time, against a real server."""
