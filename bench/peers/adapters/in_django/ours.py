"""EchoMQ as the backend of `django.tasks`."""

from __future__ import annotations

from importlib import import_module

from handler import become

from adapters.in_django import TASK, set_up

set_up("echomq.django")
enqueue = getattr(import_module("adapters.in_django.tasks"), TASK).enqueue


def work(_: int) -> None:
    become("django-admin echomq_worker")
