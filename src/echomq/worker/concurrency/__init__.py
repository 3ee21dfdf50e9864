"""How many jobs a worker runs at once, and how its queues share those slots."""
