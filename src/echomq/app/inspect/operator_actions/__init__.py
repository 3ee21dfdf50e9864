"""The changes that an operator makes to jobs and queues."""
