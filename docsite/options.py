"""Generates the tables of the options of jobs, sends, schedules and workers from their docstrings."""

from __future__ import annotations

import inspect
import re

from docsite import ROOT
from docsite.docstrings import field_docstrings
from echomq import Cron, Every, EveryOptionsDict, JobOptionsDict, SendOptionsDict, Worker
from echomq.app.schedules.schedule_options import TimingOptionsDict

PAGE = ROOT / "docs" / "reference" / "options.md"

_TEMPLATE = """\
<!-- `make docs` writes this page from the docstrings of the options. -->

# Options

A duration is a number of seconds or a `timedelta`, and a datetime must have a time zone.

## Jobs

Give these to [`@mq.job(...)`](../jobs.md#defining-a-job). `None` means the default.

{jobs}

## Sends

Give these to [`options(...)`](../jobs.md#sending-a-job). They override the job's options, and `None` changes nothing.

{sends}

## Schedules

Give these to [`Cron` or `Every`](../schedules.md), along with any [option of a send](#sends) except `own_id`,
`replace` and `id`.
A job's `cron()` and `every()` take the options in this table too, except `args`, `kwargs` and `formerly`.

{schedules}

`Every` and `every()` take their interval as a duration, or as keywords from `milliseconds` to `weeks`. They take `tz`
only with `exclude`, and have three more options:

{intervals}

## Workers

Give these to [`Worker(mq, ...)`](../worker-in-python.md). Most are also
[flags of `echomq worker`](commands.md#echomq-worker).

{workers}
"""

_ARGS_SECTION = re.compile(r"^Args:\n((?: +.+\n?)+)", re.MULTILINE)
_ARGUMENT = re.compile(r"^ {4}(\w+): (.+(?:\n {8}.+)*)", re.MULTILINE)


def page() -> str:
    """Return the page, in Markdown."""
    every_arguments = _arguments(Every)
    shared = {name: text for name, text in _arguments(Cron).items() if name in every_arguments}
    return _TEMPLATE.format(
        jobs=_table(field_docstrings(JobOptionsDict)),
        sends=_table(field_docstrings(SendOptionsDict)),
        schedules=_table(shared | field_docstrings(TimingOptionsDict)),
        intervals=_table(field_docstrings(EveryOptionsDict)),
        workers=_table({name: text for name, text in _arguments(Worker).items() if name != "mq"}),
    )


def _arguments(owner: type) -> dict[str, str]:
    """Return the description of each argument in the `Args:` section of a class's docstring."""
    (section,) = _ARGS_SECTION.findall(inspect.getdoc(owner) or "")
    return dict(_ARGUMENT.findall(section))


def _table(options: dict[str, str]) -> str:
    rows = (f"| `{name}` | {' '.join(text.split())} |" for name, text in options.items())
    return "\n".join(["| Option | Meaning |", "|---|---|", *rows])
