"""Views that send a job of `echomq.django.mq`, one of which the variant names. `ours.py` sends tasks."""

from __future__ import annotations

from collections.abc import Sequence
from importlib import import_module
from itertools import batched

from django.core.management import call_command
from django.db import connection, transaction
from handler import become

from adapters.in_django import FUNCTION, OPTIONS, set_up

CALLS = 10_000
"""Calls in one `enqueue_many`."""

set_up("echomq.django")
if OPTIONS.get("outbox"):
    call_command("migrate", verbosity=0)
jobs = import_module("adapters.in_django.jobs")


def singly(arguments: Sequence[str]) -> None:
    for argument in arguments:
        jobs.ameasure.enqueue(argument)


def in_bulk(arguments: Sequence[str]) -> None:
    for part in batched(arguments, CALLS, strict=False):
        jobs.mq.enqueue_many([jobs.ameasure.s(argument) for argument in part])


def in_blocks(arguments: Sequence[str]) -> None:
    for part in batched(arguments, CALLS, strict=False):
        with transaction.atomic():
            in_bulk(part)


def view(arguments: Sequence[str]) -> None:
    connection.ensure_connection()  # a real view has made a query
    {"singly": singly, "in_bulk": in_bulk, "in_blocks": in_blocks}[FUNCTION](arguments)


def work(_: int) -> None:
    become("django-admin echomq_worker")
