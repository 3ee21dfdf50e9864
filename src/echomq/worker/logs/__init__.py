"""Keeps a worker's log working, whatever the app's logging setup does."""
