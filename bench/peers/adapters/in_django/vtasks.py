"""django-vtasks on Redis, as the backend of `django.tasks`."""

from __future__ import annotations

import os
from importlib import import_module

from handler import become

from adapters.in_django import FUNCTION, set_up

os.environ["DJANGO_ALLOW_ASYNC_UNSAFE"] = "1"  # every sender runs on an event loop
set_up("django_vtasks")
enqueue = getattr(import_module("adapters.in_django.tasks"), FUNCTION).enqueue


def work(_: int) -> None:
    become("django-admin runworker")
