"""The job of `echomq.django.mq`. `tasks.py` has the tasks."""

from __future__ import annotations

from adapters.in_django import length
from echomq.django import mq


@mq.job
async def ameasure(argument: str) -> int:
    return length(argument)
