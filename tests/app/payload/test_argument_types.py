"""Unions of classes, a `Literal` of enum members, `Iterable` and recursive aliases of JSON, as arguments."""

from __future__ import annotations

import json
import operator
import random
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, make_dataclass
from datetime import date
from decimal import Decimal
from enum import Enum, IntEnum
from functools import reduce
from typing import Annotated, Generic, Literal, NamedTuple, NotRequired, Required, TypedDict, TypeVar, Unpack
from uuid import UUID

import msgspec
import pytest
from pydantic import BaseModel, Field, JsonValue, PastDate, create_model
from sqlalchemy import create_engine
from sqlalchemy.orm import Session
from typing_extensions import TypeAliasType

from echomq import EchoMQ, chain, previous
from echomq.app.payload.class_unions import read_union
from echomq.app.payload.json_values import encode_value
from echomq.app.payload.return_types import why_never_kept
from echomq.app.payload.signature import Arguments, MismatchError
from echomq.app.payload.signature_digest import signature_digest
from echomq.cli.job_arguments import parse_arguments
from echomq.errors import JobDefinitionError, SerializationError
from echomq.outbox import Outbox
from support import typed_app
from support.typed_app import Created, Deleted, Event, Paid, describe

T = TypeVar("T")
DAY = date(2027, 1, 2)
Level = IntEnum("Level", "LOW HIGH")
Mixed = Enum("Mixed", {"ONE": 1, "PAIR": (1, 2)})


class Cat(BaseModel):
    kind: Literal["cat"] = "cat"
    lives: int = 9


class Dog(BaseModel):
    kind: Literal["dog"] = "dog"


class Archived(BaseModel):
    id: int


class OneWay(BaseModel):
    number: int = Field(validation_alias="no")


class Scope(TypedDict):
    id: int
    pet: NotRequired[Cat | Dog]


class Note(TypedDict):
    id: int
    day: NotRequired[date]


@dataclass
class Visit(Generic[T]):
    pet: Cat | Dog
    when: T
    size: Literal[Mixed.PAIR] = Mixed.PAIR


@dataclass
class Not:
    inner: Not | Twice | None
    kind: Literal["not"] = "not"


@dataclass
class Twice:
    inner: Not | Twice | None
    kind: Literal["twice"] = "twice"


@dataclass
class Post:
    tags: Iterable[str] | None = None
    views: int = field(default=0, init=False)


@dataclass
class Tree:
    children: list[Annotated[Tree, Field(description="each evaluation makes a new, unequal annotation")]]


@dataclass
class Email:
    text: str


@dataclass
class Push(Email):
    badge: int | None = None


@dataclass
class Webhook:
    sent: PastDate
    event: Created | Deleted
    size: Mixed = Mixed.ONE
    details: JsonValue = None


# Without postponed annotations, which hide `Required` from a `TypedDict`'s list of required keys.
TextPart = TypedDict("TextPart", {"text": Required[str], "type": Required[Literal["text"]]}, total=False)  # noqa: UP013
ImagePart = TypedDict("ImagePart", {"url": str, "type": Required[Literal["image"]]}, total=False)  # noqa: UP013


class UserMessage(TypedDict):
    role: Literal["user"]
    content: str | Iterable[TextPart | ImagePart]


class CaptionedImage(BaseModel):
    type: Literal["image"]
    caption: str
    width: int = 0


class Whole(TypedDict):
    amount: int


class Fraction(TypedDict):
    amount: float


class Pair(NamedTuple):
    pet: Cat | Dog
    count: int = 1


class Crate(msgspec.Struct, rename="camel"):
    the_pet: Cat | Dog


class Packed(msgspec.Struct, array_like=True, tag=True):
    pet: Cat | Dog


class Row:
    pass


@dataclass
class HasRow:
    row: Row


Pet = TypeAliasType("Pet", Annotated[Cat | Dog, Field(discriminator="kind")])
Many = TypeAliasType("Many", list[T], type_params=(T,))
Json = TypeAliasType("Json", "dict[str, Json] | list[Json] | str | int | None")
PlainAlias = dict[str, "PlainAlias"] | list["PlainAlias"] | int
Ids = TypeAliasType("Ids", "list[Ids] | UUID")


def taking(annotation, arrived=None):
    def take(value):
        arrived.append(value)

    take.__annotations__ = {"value": annotation}
    return take


def after_sending(annotation, value):
    arrived = []
    with EchoMQ() as mq, mq.eager(raise_errors=True):
        mq.job(name="take")(taking(annotation, arrived)).enqueue(value)
    return arrived[0]


def read(annotation, plain):
    return Arguments("take", taking(annotation)).decode_arguments([plain], {})[0][0]


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (list[Created | Deleted | None], [Deleted(id=1), Created(id=1), None]),
        (Many[Pet | Deleted], [Dog(), Cat(lives=3), Deleted(id=1)]),
        (OneWay | Deleted, OneWay(no=1)),
        (list[Scope | Note], [{"id": 1}, {"id": 1, "pet": Dog()}, {"id": 1, "day": DAY}]),
        (Visit[date] | Deleted, Visit(Dog(), DAY)),
        (Not | Twice, reduce(lambda inner, kind: kind(inner), [Not, Twice] * 15, None)),
        (tuple[Pair, Crate, Packed], (Pair(Dog()), Crate(Dog()), Packed(Dog()))),
        (list[Literal[Event.CREATED, Level.LOW] | Literal[Mixed.ONE] | None], [Event.CREATED, Level.LOW, Mixed.ONE]),
        (dict[Literal[Level.LOW], int], {Level.LOW: 1}),
        (list[Email | Push], [Email("a"), Push("a"), Push("a", 1)]),
        (Webhook, Webhook(date(2020, 1, 2), Deleted(id=1), Mixed.PAIR, {"a": [1]})),
        (list[str | list[Cat | Dog]], ["a", [Dog(), Cat()]]),
        (int | Sequence[Literal[Mixed.ONE]] | None, [Mixed.ONE]),
        (list[UserMessage | Note], [{"role": "user", "content": [{"text": "a", "type": "text"}, {"type": "image"}]}]),
        (list[UserMessage | Note], [{"role": "user", "content": "a"}]),
        (list[Iterable[str] | str], ["ab", ["a", "b"]]),
        (Iterable[date], [DAY]),
        (Iterable[Cat] | None, [Cat()]),
        (Iterable[str | UUID] | None, None),
        (Post, Post(["a"])),
        (Tree, Tree([Tree([])])),
        (JsonValue | None, {"a": [1, 1.0, None]}),
        (dict[date, Json], {DAY: {"a": ["b"]}}),
        (PlainAlias, {"a": [[[{"b": 1}]]]}),
    ],
)
def test_value_arrives_equal_and_with_its_types(annotation, value):
    assert repr(after_sending(annotation, value)) == repr(value)


@pytest.mark.parametrize(
    ("annotation", "value", "message"),
    [
        (Deleted | Archived, Deleted(id=1), "Archived or Deleted: .*Literal"),
        (Deleted | Note, {"id": 1}, "Deleted or Note"),
        (Whole | Fraction, {"amount": 1}, "Fraction or Whole"),
        (Created | Deleted, Archived(id=1), "Archived arrives as a Deleted"),
        (Created | Deleted, {"id": 1, "name": 5}, "as Created: .*name.*as Deleted: .*unknown keys"),
        (Cat | Dog, {"lives": "many"}, "none of Cat, Dog"),
        (Cat | Dog, None, "none of Cat, Dog"),
        (Scope, {"pet": Dog()}, "missing.*id"),
        (Literal[Event.CREATED], Event.MOVED, "Event.CREATED"),
        (Literal[Level.LOW], True, "Level.LOW"),
        (Iterable[int], {1}, "set.*send a list"),
        (Iterable[int], (number for number in [1]), "generator.*a list"),
        (JsonValue, [UUID(int=1)], "a UUID"),
        (list[Json], [float("nan")], "NaN"),
    ],
)
def test_send_refuses_a_value_that_would_not_arrive_as_it_is(annotation, value, message):
    with pytest.raises(SerializationError, match=message):
        after_sending(annotation, value)


@pytest.mark.parametrize(
    ("annotation", "advice"),
    [
        (str | UUID, "only one of the types"),
        (Cat | dict, "only one of the types"),
        (Cat | Dog | str, "only one of the types"),
        (Iterable[str | UUID], "only one of the types"),
        (str | list[Cat | dict], r"library's.*dict\[str, Any\].*pydantic model"),
        (Iterable[Row], "Row.*use "),
        (Cat | HasRow, "Row.*use "),
        (Literal[Event.CREATED, "all"], "an enum"),
        (Literal[Level.LOW, IntEnum("Other", "FIRST").FIRST], "same value"),
        (Ids, "use "),
        (Unpack[Note], "list the parameters"),
    ],
)
def test_decorator_refuses_other_annotations_with_advice(annotation, advice):
    with pytest.raises(JobDefinitionError, match=advice):
        EchoMQ().job(name="take")(taking(annotation))


def test_class_with_an_optional_iterable_keeps_a_field_that_its_constructor_lacks():
    post = Post()
    post.views = 7
    assert after_sending(Post, post).views == 7


def test_worker_reads_a_waiting_job_after_its_class_has_changed_or_declines_it_without_quoting_it():
    assert read(Cat | Dog, {"kind": "cat", "removed": 1}) == Cat()
    with pytest.raises(MismatchError, match="none of Created, Deleted") as caught:
        read(Created | Deleted, {"id": 1, "name": ["secret"], "secret": 1})
    assert "secret" not in str(caught.value)


def test_literal_inside_required_keeps_a_job_readable_after_a_field_was_removed():
    assert read(TextPart | ImagePart, {"type": "image", "removed": 1}) == {"type": "image"}


def test_member_with_all_keys_is_preferred_to_one_that_only_has_the_literal():
    assert read(ImagePart | CaptionedImage, {"type": "image", "caption": "a"}).caption == "a"


@dataclass
class Section:
    children: list[Section | Link]
    title: str


@dataclass
class Link:
    children: list[Section | Link]
    url: str


class AllOf(TypedDict, total=False):
    filters: list[AllOf | AnyOf]
    type: Required[Literal["all"]]


class AnyOf(TypedDict, total=False):
    filters: list[AllOf | AnyOf]
    type: Annotated[Literal["any"], "the kind of filter"]


@pytest.mark.parametrize(
    ("annotation", "around"),
    [
        (Section | Link, lambda inner: Link([Section(inner, "title")], "url")),
        (AllOf | AnyOf, lambda inner: {"filters": [{"filters": inner, "type": "any"}], "type": "all"}),
    ],
    ids=["different keys", "wrapped Literal"],
)
def test_recursive_union_reads_each_node_as_only_one_member(annotation, around, monkeypatch):
    reads = []

    def counting(members, plain):
        reads.append(plain)
        return read_union(members, plain)

    monkeypatch.setattr("echomq.app.payload.argument_types.read_union", counting)
    (tree,) = reduce(lambda inner, _: [around(inner)], range(4), [])
    assert read(annotation, json.loads(encode_value(tree))) == tree
    assert len(reads) == 8


def test_result_still_cannot_be_a_union_of_models():
    assert "field of one pydantic model" in why_never_kept(Cat | Dog)


def test_digest_tells_the_members_of_a_literal_apart():
    assert len({signature_digest([Arguments("take", taking(Literal[member]))], []) for member in Mixed}) == 2


FIELDS = [(int, 1), (float, 1.0), (str, "created"), (str, "2027-01-02"), (date, DAY), (Event, Event.CREATED)]
FIELDS += [(Literal["x"], "x"), (Literal["y"], "y"), (Literal[Event.CREATED], Event.CREATED), (int | None, None)]


def random_class_and_value(rng, name):
    fields = {key: rng.choice(FIELDS) for key in rng.sample("abc", rng.randint(1, 2))}
    has_defaults = rng.random() < 0.5
    match rng.choice(["model", "dataclass", "TypedDict"]):
        case "model":
            kind = create_model(name, **{key: pair if has_defaults else (pair[0], ...) for key, pair in fields.items()})
        case "dataclass":
            kind = make_dataclass(name, [(key, *pair[: 1 + has_defaults]) for key, pair in fields.items()])
        case _:
            kind = TypedDict(name, {key: hint for key, (hint, _) in fields.items()}, total=not has_defaults)
    return kind, kind(**{key: value for key, (_, value) in fields.items()})


@pytest.mark.table
@pytest.mark.parametrize("seed", range(5))
def test_value_of_a_random_union_arrives_whatever_the_order_of_its_members_or_is_refused(seed):
    rng, refused = random.Random(seed), 0
    for _ in range(30):
        kinds, values = zip(*(random_class_and_value(rng, "Same") for _ in range(3)), strict=True)
        sender = Arguments("take", taking(reduce(operator.or_, kinds)))
        for value in values:
            try:
                sender.encode_arguments((value,), {})
            except SerializationError:
                refused += 1
                continue
            arrived = read(reduce(operator.or_, reversed(kinds)), json.loads(encode_value(value)))
            assert (type(arrived), repr(arrived)) == (type(value), repr(value))
    assert refused < 20


CHANGES = [Created(id=1), Deleted(id=2), Paid(Decimal("0.10000000000000000001"), Event.CREATED, {"a": [None]})]


def test_command_line_reads_a_union_with_all_digits_of_its_decimals():
    word = '[{"id": 2}, {"amount": 0.10000000000000000001, "event": "created", "details": {"a": [null]}}]'
    assert repr(parse_arguments(typed_app.in_thread.arguments, [word])) == repr(((CHANGES[1:],), {}))


@pytest.mark.slow
@pytest.mark.usefixtures("forked_job_processes")
def test_values_arrive_through_a_job_process_a_batch_a_flow_a_schedule_and_the_outbox(server, tmp_path):
    mq, engine = typed_app.mq, create_engine(f"sqlite:///{tmp_path}/db")
    with mq.testing(server.url):
        outbox = Outbox(mq, engine)
        outbox.create_tables()
        with Session(engine) as session, session.begin():
            committed = outbox.add(session, typed_app.in_thread.s(CHANGES))
        typed_app.in_thread.cron("0 0 29 2 *", name="rare").register(CHANGES)
        jobs = committed, mq.schedule("rare").run_now(), typed_app.in_process.enqueue(CHANGES)
        items = [typed_app.in_batch.enqueue(change) for change in CHANGES]
        sent = chain(typed_app.delete.s(), typed_app.in_thread.s(previous())).enqueue()
        mq.drain_blocking(concurrency=10, raise_errors=True, timeout=None)
        assert [job.get(0) for job in jobs] == [describe(CHANGES)] * 3
        assert [job.get(0) for job in items] == [describe([change]) for change in CHANGES]
        assert sent.job.get(0) == describe([Deleted(id=2)])
    engine.dispose()
