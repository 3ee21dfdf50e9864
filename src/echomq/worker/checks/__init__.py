"""What a worker checks on the server and in its app, at its start or periodically."""
