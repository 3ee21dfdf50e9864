"""Finds jobs by state, name, time, text and own id."""
