"""EchoMQ as the backend of `django.tasks`. `ours_jobs.py` sends jobs."""

from __future__ import annotations

from importlib import import_module

from handler import become

from adapters.in_django import FUNCTION, set_up

set_up("echomq.django")
enqueue = getattr(import_module("adapters.in_django.tasks"), FUNCTION).enqueue


def work(_: int) -> None:
    become("django-admin echomq_worker")
