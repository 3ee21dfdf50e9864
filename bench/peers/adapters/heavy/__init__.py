"""An app with large imports, whose job occupies one process of each library's worker for good.

The variant is the number of processes, followed by further flags for EchoMQ's worker.
"""

from __future__ import annotations

import gc
import os
import time
from importlib import import_module

import pandas as pd
from handler import ran, records

PROCESSES = int(os.environ["BENCH_VARIANT"].split()[0])

for name in ("django.contrib.admin", "django.db.models", "httpx", "pydantic.main", "sqlalchemy.orm"):
    import_module(name)


def occupy(argument: str) -> None:
    """Record the start, and record again after a full garbage collection, which can copy shared memory."""
    pd.DataFrame({"a": [1, 2, 3]}).describe()
    ran(argument)
    while records() < PROCESSES:
        time.sleep(0.1)
    time.sleep(0.5)  # the harness reads the processor time meanwhile
    gc.collect()
    ran(argument)
    time.sleep(300)
