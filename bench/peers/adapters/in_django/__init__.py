"""A task of a Django project on PostgreSQL, run by each library's own worker command as it ships.

It makes no query. It is acknowledged after it ran, and its result is kept if the library can do that.
"""

from __future__ import annotations

import json
import os

import django
from handler import ran

FUNCTION, DATABASE, OPTIONS = json.loads(os.environ["BENCH_VARIANT"])
"""The name of the task or view, the entry of `DATABASES`, and more options for EchoMQ's backend."""


def set_up(app: str = "") -> None:
    """Start Django with the app that has the backend of `django.tasks`, here and in the worker's command."""
    os.environ.update(DJANGO_SETTINGS_MODULE=f"{__name__}.settings", BENCH_DJANGO_APP=app)
    django.setup()


def length(argument: str) -> int:
    ran(argument)
    return len(argument)
