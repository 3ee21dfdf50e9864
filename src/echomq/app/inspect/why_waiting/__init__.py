"""Explains why a job, a lane or a queue is waiting."""
