"""The tasks, for all backends of `django.tasks`. `jobs.py` has EchoMQ's job."""

from __future__ import annotations

from django.tasks import task

from adapters.in_django import length


@task
def measure(argument: str) -> int:
    return length(argument)


@task
async def ameasure(argument: str) -> int:
    return length(argument)
