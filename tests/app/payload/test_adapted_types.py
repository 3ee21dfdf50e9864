"""Enums of any kind, subclasses and addresses arrive; what cannot is refused at the decorator."""

from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from enum import Enum
from ipaddress import IPv4Address, IPv6Network
from typing import Any, NamedTuple

import pytest
from pydantic import AwareDatetime, HttpUrl, IPvAnyAddress, SecretStr

from echomq import EchoMQ
from echomq.errors import JobDefinitionError


class Odd(Enum):
    PAIR = (1, 2.5)
    HALF = 0.5
    NOTHING = None
    THING = object()


class Session: ...


class Markup(str):
    __slots__ = ()

    def __str__(self) -> str:
        return "something else"


class Ratio(float): ...


class Instant(datetime): ...


class Day(date): ...


class Span(timedelta): ...


@dataclass
class Tree:
    odd: Odd
    below: "list[Tree]"


class Pair(NamedTuple):
    odd: Odd
    url: HttpUrl


@dataclass
class Work:
    session: Session


def echo_job(mq: EchoMQ, annotation: Any) -> Any:
    def echo(self: Any) -> Any:
        return self

    echo.__annotations__ = {"self": annotation, "return": annotation}
    return mq.job(echo)


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        *((Odd | None, each) for each in (*Odd, None)),
        (dict[Odd, set[Odd]], {Odd.PAIR: {Odd.THING}}),
        (Tree, Tree(Odd.HALF, [Tree(Odd.NOTHING, [])])),
        (tuple[Pair, ...], (Pair(Odd.PAIR, HttpUrl("https://example.org/a")),)),
        *((kind, Markup("a")) for kind in (str, Markup, Any)),
        (dict[str, float], {Markup("a"): Ratio(0.5)}),
        *((kind, Instant(2026, 1, 1, tzinfo=UTC)) for kind in (datetime, Instant, AwareDatetime)),
        (date, Day(2026, 1, 1)),
        (timedelta, Span(1)),
        (HttpUrl, HttpUrl("https://example.org/a")),
        *((kind, IPv4Address("192.0.2.1")) for kind in (IPv4Address, IPvAnyAddress)),
        (list[IPv6Network], [IPv6Network("2001:db8::/32")]),
        (Session | None, None),
    ],
)
def test_adapted_types_round_trip_as_argument_and_result(annotation: Any, value: object) -> None:
    mq = EchoMQ()
    echo = echo_job(mq, annotation)
    with mq.eager(raise_errors=True):
        assert echo.enqueue(self=value).get() == value


@pytest.mark.parametrize("annotation", [Session, list[Session], Work, SecretStr, complex])
def test_unserializable_annotation_is_rejected_by_the_decorator(annotation: Any) -> None:
    with pytest.raises(JobDefinitionError, match="cannot be decoded from JSON; use an id"):
        echo_job(EchoMQ(), annotation)
