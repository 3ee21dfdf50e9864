"""Keeps the schedules on the server equal to those that the app declares in code."""
