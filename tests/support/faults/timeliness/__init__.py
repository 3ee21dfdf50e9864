"""Measures how late each of a worker's duties is under each load, on simulated time and without faults."""
