"""A program written against an earlier version finds every name, parameter and flag where it was.

`face.txt` has them; `face.py` says how to add what is new.
"""

from __future__ import annotations

import pytest

import echomq
from promises.face import broken, face, read, things


def test_everything_promised_is_there() -> None:
    if wrong := broken(read(), face()):
        pytest.fail("\n".join(wrong), pytrace=False)


def test_every_class_that_a_program_is_handed_can_be_imported() -> None:
    unnamed = [f"{thing.__module__}.{name}" for name, thing, _ in things() if "." not in name]
    assert unnamed == [], "export these from a public module, or list them in INNER"


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("(a, b=...)", "(a, b=..., c=...)"),
        ("(a, *, b)", "(a, b, *, c=...)"),
        ("(a, /)", "(b, /)"),
        ("(a, /)", "(b)"),
        ("(a, *, b=...)", "(a, **options)"),
        ("(*a)", "(*b, c=...)"),
    ],
)
def test_more_is_fine(before: str, after: str) -> None:
    assert not broken({"f": before}, {"f": after, "g": ""})


def test_a_class_that_was_handed_out_may_be_exported() -> None:
    assert not broken({"Claimed.id": ""}, {"echomq.jobs.Claimed.id": ""})


def test_a_name_that_is_gone_is_a_breach() -> None:
    assert broken({"echomq.jobs.claim": "(queue)"}, {"echomq.lanes.claim": "(queue)"})


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("(a, b=...)", "(a, *, b=...)"),
        ("(a, b)", "(b, a)"),
        ("(a=..., b=...)", "(a=..., c=..., b=...)"),
        ("(a, b)", "(a, c)"),
        ("(a)", "(a, /)"),
        ("(a)", "(a, b)"),
        ("(a=...)", "(a)"),
        ("(a, *, b)", "(a)"),
        ("(*a)", "(a=...)"),
        ("(**a)", "(a=...)"),
        ("(a)", ""),
    ],
)
def test_less_is_a_breach(before: str, after: str) -> None:
    assert broken({"f": before}, {"f": after})


def test_what_hands_out_an_inner_value_is_promised_with_what_takes_it_back() -> None:
    assert {"echomq.EchoMQ.ground", "echomq.EchoMQ.exchange"} <= face().keys()
    mq = echomq.EchoMQ()
    ground, other = mq.ground, echomq.EchoMQ().ground
    assert (ground.aside, ground.moved) == ("", None)
    assert mq.exchange(ground=other) is ground
    assert mq.ground is other
