"""A model of a queue in plain Python, and the rules of a state machine that compares a server with the model."""
