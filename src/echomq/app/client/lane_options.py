"""Validates `lane_by`, `lane_limit`, `lane_rate` and `lane_ordered`, and derives a call's lane from its arguments.

For how these options are stored, see `protocol/lane_rules.py`.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum
from typing import Any
from uuid import UUID

from msgspec.structs import replace

from echomq.app.client.send_options import SendOptions
from echomq.app.did_you_mean import nearest
from echomq.app.errors import JobDefinitionError
from echomq.app.payload.depends import injected
from echomq.app.payload.json_values import Placeholder
from echomq.app.payload.lazy_imports import signature_of
from echomq.app.payload.signature import Arguments
from echomq.identity.errors import InvalidInputError
from echomq.protocol.lane_rules import rule_of
from echomq.protocol.validation import flag, name_of, new_name


def with_lane_options(sends: SendOptions, given: Mapping[str, Any]) -> SendOptions:
    """Add a job's four `lane_*` keywords to its send options, which already include its `lane`."""
    limit, ordered = given.get("lane_limit"), given.get("lane_ordered")
    if ordered is not None and flag("lane_ordered", ordered):
        if limit not in (None, 1):
            raise JobDefinitionError(f"an ordered lane runs one job at a time: remove lane_limit={limit!r:.80}")
        sends, limit = replace(sends, lane_ordered=True), limit or 1
    by, rule = given.get("lane_by"), rule_of(limit, given.get("lane_rate"))
    if by is not None:
        return replace(sends, lane_by=name_of("lane_by (a parameter name)", by), lane_rule=rule)
    if rule is not None and sends.lane is None:
        subject = "lane_ordered requires" if ordered else "lane_limit and lane_rate require"
        raise JobDefinitionError(
            f"{subject} a lane, but the job has none: add lane='name' for a single lane, or lane_by='parameter' for a "
            "lane per value of that parameter"
        )
    return sends if rule is None else replace(sends, lane_rule=rule)


def check_lane_by(job: str, function: Any, by: str | None) -> None:
    """Raise `JobDefinitionError` unless `by` is None or names a non-variadic parameter that the sender passes."""
    if by is None:
        return
    needs = injected(f"job {job!r}", function)
    names = [
        name
        for name, parameter in signature_of(function).parameters.items()
        if name not in needs and parameter.kind not in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD)
    ]
    if by not in names:
        hint = f"nearest: {nearest(by, names)}" if names else "the job has no such parameters"
        raise JobDefinitionError(
            f"lane_by={by!r:.200} must name a parameter that is passed when job {job!r} is sent; {hint}"
        )


def in_lane(
    options: SendOptions, arguments: Arguments, args: tuple[object, ...], kwargs: dict[str, object]
) -> SendOptions:
    """Return the final options of one call, with the lane derived from the argument that `lane_by` names."""
    if (by := options.lane_by) is None:
        return options
    subject = f"argument {by!r} of job {arguments.job!r}, which names its lane,"
    named = kwargs | arguments.named(args, kwargs) if args or by not in kwargs else kwargs
    if by not in named:  # for example, a remote job has no stub to give names to its positional arguments
        raise InvalidInputError(f"{subject} is missing: pass it as a keyword argument")
    text = name_of(subject, _lane_text(subject, named[by]))
    return replace(options, lane=new_name("lane", text if options.lane is None else f"{options.lane}:{text}"))


def _lane_text(subject: str, value: object) -> str:
    if isinstance(value, Placeholder):
        raise InvalidInputError(f"{subject} is {value!r}, which has no value yet: name the lane with options(lane=...)")
    if (text := lane_name(value)) is None:
        raise InvalidInputError(
            f"{subject} is {'None' if value is None else f'of type {type(value).__name__}'}: pass a string, an "
            "integer, a UUID or an enum member, or name the lane with options(lane=...)"
        )
    return text


def lane_name(value: object) -> str | None:
    """Return the name of the lane for a string, an integer, a UUID or an enum member, and None for any other value."""
    if isinstance(value, Enum):
        value = value.value if type(value.value) in (str, int) else value.name
    return None if isinstance(value, bool) or not isinstance(value, str | int | UUID) else str(value)
