"""Transactions through the outbox while senders, workers, PostgreSQL and the server are killed; then a count.

PYTHONPATH=tests build/venv/bin/python -m support.outbox_chaos blocking|awaited|django [--transactions N] [--seed N]
"""
