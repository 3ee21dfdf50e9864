"""Sends transactions through the outbox while killing senders, workers, PostgreSQL and the server, then checks them.

PYTHONPATH=tests build/venv/bin/python -m support.outbox_chaos blocking|awaited|django [--transactions N] [--seed N]
"""
