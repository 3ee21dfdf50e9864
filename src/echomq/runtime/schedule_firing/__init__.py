"""Fires the schedules that are due, and corrects their next runs."""
