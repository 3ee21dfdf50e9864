"""A program written against an earlier version finds every name, parameter and flag where it was.

`face.txt` has them; `face.py` says how to add what is new.
"""

from __future__ import annotations

import pytest

import echomq
import echomq.runtime
from promises.face import broken, face, read, things


def test_public_names_and_signatures_are_backward_compatible() -> None:
    if wrong := broken(read(), face()):
        pytest.fail("\n".join(wrong), pytrace=False)


def test_internal_members_and_parameters_are_not_promised() -> None:
    assert hasattr(echomq.Worker, "internal_set_number")
    assert hasattr(echomq.runtime.Retry("failed"), "internal_short_error")
    assert [name for name, parameters in face().items() if "internal_" in name + parameters] == []


def test_every_class_exposed_by_the_api_is_publicly_importable() -> None:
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
def test_widening_a_signature_is_compatible(before: str, after: str) -> None:
    assert not broken({"f": before}, {"f": after, "g": ""})


def test_exporting_a_previously_unexported_class_is_compatible() -> None:
    assert not broken({"Claimed.id": ""}, {"echomq.jobs.Claimed.id": ""})


def test_removing_a_public_name_is_a_breaking_change() -> None:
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
def test_narrowing_or_reordering_a_signature_is_a_breaking_change(before: str, after: str) -> None:
    assert broken({"f": before}, {"f": after})


def test_legacy_mq_ground_and_mq_exchange_still_return_and_swap_the_backend() -> None:
    assert {"echomq.EchoMQ.ground", "echomq.EchoMQ.exchange"} <= face().keys()
    mq = echomq.EchoMQ()
    ground, other = mq.ground, echomq.EchoMQ().ground
    assert (ground.aside, ground.moved) == ("", None)
    assert mq.exchange(ground=other) is ground
    assert mq.ground is other
