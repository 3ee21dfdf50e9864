"""`help()` is enough to start with EchoMQ, and names every option."""

from __future__ import annotations

import inspect
import re
import textwrap

import pytest

import echomq


def names_in_help(thing: object) -> set[str]:
    """The names in a docstring, and in those of the classes of options to which it refers, directly or not."""
    names: set[str] = set()
    unread = [thing]
    while unread:
        new = set(re.findall(r"`(\w+)`", inspect.getdoc(unread.pop()) or "")) - names
        names |= new
        unread += [getattr(echomq, name) for name in new if name.endswith("Dict")]
    return names


@pytest.mark.parametrize(
    ("taker", "options"),
    [
        (echomq.EchoMQ.job, echomq.JobOptionsDict),
        (echomq.EchoMQ.batch, echomq.JobOptionsDict),
        (echomq.JobFunction.options, echomq.SendOptionsDict),
        (echomq.Queue.set, echomq.QueueSettingsDict),
        (echomq.JobFunction.cron, echomq.CronOptionsDict),
        (echomq.JobFunction.every, echomq.EveryOptionsDict),
        (echomq.Cron, echomq.DeclaredCronDict),
        (echomq.Every, echomq.DeclaredEveryDict),
    ],
)
def test_help_names_every_option(taker: object, options: type) -> None:
    # Python doesn't keep the docstrings of fields, so each class's own docstring has to list its keys.
    # The units of a duration are given as "`hours`, `minutes` and so on".
    expected = options.__annotations__.keys() - echomq.SpanDict.__annotations__.keys()
    assert expected - names_in_help(taker) == set()


def test_help_of_the_package_begins_with_a_program_that_works() -> None:
    text = inspect.getdoc(echomq) or ""
    program = re.search(r"^    \S.*\n(?:(?:    .*)?\n)+", text, re.MULTILINE)
    assert program is not None
    assert program.end() < text.index("echomq worker tasks:mq") < text.index("echomq.jobs")
    scope = {"__name__": "tasks"}
    exec(textwrap.dedent(program[0]), scope)
    with scope["mq"].eager(raise_errors=True):
        assert scope["greet"].enqueue("Ada").state() == "completed"
