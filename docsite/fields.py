"""Generates the lists of the fields of `JobInfo`, `WorkerInfo` and `ScheduleInfo` from their docstrings."""

from __future__ import annotations

import inspect
from collections.abc import Iterator

from docsite import ROOT
from docsite.docstrings import field_docstrings
from echomq import JobInfo, ScheduleInfo, WorkerInfo

PAGE = ROOT / "docs" / "reference" / "fields.md"

_TEMPLATE = """\
<!-- `make docs` writes this page from the docstrings of the fields. -->

# Fields of jobs, workers and schedules

Use these objects for your own [status page](../../examples/status_page.py) or alerts. [From Python](../inspecting.md)
is the guide, and [the API](inspecting.md#what-you-get-back) has the other classes.

## `JobInfo`

You get it from a handle's `info()`, and from the listings `mq.inspect.jobs()` and `mq.inspect.running()`.

{job}

## `WorkerInfo`

You get it from `mq.inspect.workers()`.

{worker}

## `ScheduleInfo`

You get it from `mq.schedule(name).info()` and `mq.inspect.schedules()`.

{schedule}
"""


def page() -> str:
    """Return the page, in Markdown."""
    return _TEMPLATE.format(job=_section(JobInfo), worker=_section(WorkerInfo), schedule=_section(ScheduleInfo))


def _section(owner: type) -> str:
    # Not a table, because types and descriptions contain `|`, which the site and GitHub escape differently.
    entries = (
        f"* **`{name}`** (`{annotation}`): {' '.join(text.split())}" for name, annotation, text in _fields(owner)
    )
    return "\n".join([inspect.getdoc(owner) or "", "", *entries])


def _fields(owner: type) -> Iterator[tuple[str, str, str]]:
    """Yield the name, type and docstring of each field and property that a class declares itself."""
    annotations = inspect.get_annotations(owner)
    for name, text in field_docstrings(owner).items():
        yield name, annotations[name], text
    for name, member in vars(owner).items():
        if isinstance(member, property) and member.fget and not name.startswith(("_", "internal_")):
            yield name, inspect.get_annotations(member.fget)["return"], member.__doc__ or ""
