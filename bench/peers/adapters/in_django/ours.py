"""EchoMQ as the backend of `django.tasks`."""

from __future__ import annotations

from importlib import import_module

from handler import become

from adapters.in_django import set_up

set_up("echomq.django")
enqueue = import_module("adapters.in_django.tasks").measure.enqueue


def work(_: int) -> None:
    become("django-admin echomq_worker")
