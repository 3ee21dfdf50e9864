"""Background maintenance of a queue: schedules, parent notices, retention, heartbeats and expired leases."""
