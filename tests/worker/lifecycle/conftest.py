"""These tests are about how a worker's process starts, takes signals and exits, which may differ in a fork."""

import pytest


@pytest.fixture(autouse=True)
def workers_are_fresh_interpreters(fresh_interpreters):
    pass
