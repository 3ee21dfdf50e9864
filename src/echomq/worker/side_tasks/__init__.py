"""What a worker checks and does besides its jobs, at its start or periodically."""
