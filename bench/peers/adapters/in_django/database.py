"""The database backend of `django.tasks`, whose worker runs one task at a time."""

from __future__ import annotations

import os
from importlib import import_module

from django.core.management import call_command
from handler import become

from adapters.in_django import set_up

os.environ["DJANGO_ALLOW_ASYNC_UNSAFE"] = "1"  # every sender runs on an event loop
set_up("django_tasks_db")
call_command("migrate", verbosity=0)
enqueue = import_module("adapters.in_django.tasks").measure.enqueue


def work(_: int) -> None:
    become("django-admin db_worker")
