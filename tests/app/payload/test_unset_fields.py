"""A pydantic model arrives with the `model_fields_set` that it was sent with."""

from __future__ import annotations

import json
import random
import zlib
from base64 import b64decode, b64encode
from collections.abc import Iterator
from dataclasses import dataclass
from enum import Enum
from typing import Annotated, Literal, NamedTuple
from uuid import UUID, uuid4

import msgspec
import pytest
from pydantic import BaseModel, ConfigDict, Field, RootModel
from pydantic.alias_generators import to_camel

from echomq import EchoMQ, Signal, Success, chain, current_job, group, previous, results
from echomq.app.inspect.operator_actions.send_again import send_again
from echomq.app.jobs.resuming.gather_pairing import fingerprint, paired
from echomq.app.jobs.resuming.step_values import StepValue, split_unset
from echomq.app.payload import encoding
from echomq.app.payload.return_values import ReturnValue
from echomq.app.payload.signature import Arguments
from echomq.app.payload.user_codecs import Codecs
from echomq.errors import PayloadTooLargeError, ResultError
from echomq.protocol.limits import MAX_MEMO_PAYLOADS
from echomq.protocol.verbs.memo import split_type
from support.apps import burst
from support.waiting_shop import Reversing


class Patch(BaseModel):
    name: str | None = None
    email: str | None = Field(None, alias="e-mail")
    active: bool = True


class Point(BaseModel, frozen=True):
    x: int = 0
    y: int = 0
    tags: frozenset[str] = frozenset()


class Cat(BaseModel):
    kind: Literal["cat"] = "cat"
    age: int = 0


class Dog(BaseModel):
    kind: Literal["dog"] = "dog"
    age: int = 0


class Patches(RootModel[list[Patch]]):
    root: list[Patch] = []


class Tree(BaseModel):
    model_config = ConfigDict(alias_generator=to_camel, populate_by_name=True, extra="allow")

    own_id: UUID = Field(default_factory=uuid4)
    origin: Point = Point(x=1)
    pet: Annotated[Cat | Dog, Field(discriminator="kind")] = Cat()
    sub_trees: list[Tree] = []
    by_number: dict[int, Tree | None] = {}
    points: frozenset[Point] = frozenset()
    patches: Patches | None = None
    wrapped: RootModel[Patch] | None = None


class Ratio(Enum):
    HALF = 0.5


class Pair(NamedTuple):
    left: Tree
    right: Tree | None = None


class Renamed(msgspec.Struct, rename="camel"):
    the_pair: Pair


@dataclass
class Holder:
    ratio: Ratio
    trees: dict[UUID, Tree] | None = None


class Zipped:
    name = "zipped"
    encode, decode = staticmethod(zlib.compress), staticmethod(zlib.decompress)


def random_tree(rng, depth=2):
    def some(kind, **fields):
        return kind(**{name: value for name, value in fields.items() if rng.random() < 0.5})

    def point():
        return some(Point, x=rng.randrange(3), y=rng.randrange(3), tags=frozenset(rng.sample("abcdefgh", 3)))

    def patch():
        return some(Patch, name=rng.choice([None, "ada"]), active=True, **{"e-mail": None})

    return some(
        Tree,
        own_id=UUID(int=rng.getrandbits(128)),
        origin=point(),
        pet=some(rng.choice([Cat, Dog]), age=0),
        sub_trees=[random_tree(rng, depth - 1) for _ in range(depth)],
        by_number={rng.randrange(9): random_tree(rng, depth - 1) for _ in range(depth)} | {9: None},
        points=frozenset(point() for _ in range(6)),
        patches=some(Patches, root=[patch(), patch()]),
        wrapped=RootModel[Patch](patch()),
        surplus={"any": 1},
    )


def described(value):
    """Return a value in a form whose equality includes the set fields of all its models."""
    if isinstance(value, BaseModel):
        return type(value), frozenset(value.model_fields_set), described(dict(value))
    if isinstance(value, Holder):
        return value.ratio, described(value.trees)
    if isinstance(value, Renamed):
        return described(value.the_pair)
    if isinstance(value, dict):
        return described(list(value.items()))
    if isinstance(value, frozenset):
        return frozenset(map(described, value))
    return tuple(map(described, value)) if isinstance(value, list | tuple) else value


def takes_trees(first: Renamed, second: Holder, *more: Tree | None, **named: list[Tree]): ...


def update(patch: Patch, before: object = None) -> dict:
    return patch.model_dump(exclude_unset=True)


@pytest.mark.parametrize("codec", [None, Zipped()])
@pytest.mark.slow
def test_random_nested_models_keep_their_values_and_set_fields(codec):
    arguments = Arguments("trees", takes_trees)
    for seed in range(30):
        rng = random.Random(seed)
        a, b, c, d, e = (random_tree(rng) for _ in range(5))
        first, second = Renamed(Pair(a, b)), Holder(Ratio.HALF, {UUID(int=seed): c})
        args, kwargs = rng.choice(
            [((first, second, None, d), {"x": [e]}), ((), {"x": [d, e], "second": second, "first": first})]
        )
        sent = encoding.decode(encoding.encode(arguments, args, kwargs, codec=codec))
        sent = encoding.decode_body(sent, codec) if codec else sent
        arrived = arguments.decode_arguments(sent.args, sent.kwargs, sent.unset)
        assert described(arguments.named(*arrived)) == described(arguments.named(args, kwargs)), seed


def test_payload_lists_unset_fields_and_a_codec_encodes_that_list():
    arguments = Arguments("update", update)
    sent = json.loads(encoding.encode(arguments, (Patch(name="ada"),), {}))
    assert sent["args"] == [{"name": "ada", "e-mail": None, "active": True}]
    assert sent["unset"] == [[[0], ["e-mail", "active"]]]
    assert b"unset" not in encoding.encode(arguments, (Patch(),), {}, codec=Zipped())


def test_a_set_of_binary_values_can_be_sent_beside_a_model():
    def take(patch: Patch, digests: set[bytes]): ...

    assert encoding.decode(encoding.encode(Arguments("take", take), (Patch(), {b"\xff", b"\xfe"}), {})).unset


def test_unset_fields_do_not_count_towards_the_size_limit():
    arguments = Arguments("update", update)
    size = len(encoding.encode(arguments, (Patch().model_dump(by_alias=True),), {}))
    assert b"unset" in encoding.encode(arguments, (Patch(),), {}, max_bytes=size)
    with pytest.raises(PayloadTooLargeError):
        encoding.encode(arguments, (Patch(),), {}, max_bytes=size - 1)


@pytest.mark.parametrize("codec", [None, Zipped()])
def test_unset_model_fields_stay_unset_with_every_send_method(server, queue, codec, tmp_path):
    import sqlalchemy as sa
    from sqlalchemy.orm import sessionmaker

    from echomq.integrations.sqlalchemy_outbox import Outbox

    seen, sent = [], []

    def patch(way):
        sent.append({"name": way})
        return Patch(name=way)

    with EchoMQ(server.url, default_queue=queue, codec=codec) as mq, EchoMQ(server.url, codec=codec) as stranger:

        @mq.job(name="update", keep_info=True)
        def job(patch: Patch, before: object = None) -> None:
            seen.append(update(patch))

        original = job.enqueue(patch("enqueue"))
        mq.wait_for(job.options(lane="a").aenqueue(patch=patch("keyword")))
        mq.enqueue_many([job.s(patch("many"))])
        group(job.s(patch("group"))).enqueue()
        chain(job.s(patch("child")), job.s(patch("parent"), previous())).enqueue()
        job.every(hours=1, first_in=0, max_runs=1, name="once").register(patch("schedule"))
        stranger.remote("update", queue=queue)(update).enqueue(patch("remote"))
        gathered = job.s(patch("gather"))
        mq.job(name="gathers")(lambda: current_job().gather("all", [gathered])).enqueue()
        engine = sa.create_engine(f"sqlite:///{tmp_path}/db", poolclass=sa.NullPool)
        sessions, outbox = sessionmaker(engine), Outbox(mq, engine)
        outbox.create_tables()
        with sessions.begin() as session:
            outbox.add(session, job.s(patch("outbox")))
        burst(mq)
        mq.run(send_again(queue, original.id, mq.names))
        burst(mq)
        with mq.eager():
            job.enqueue(patch("eager"))
    assert sorted(seen, key=str) == sorted([*sent, {"name": "enqueue"}], key=str)


def test_unset_fields_affect_batch_grouping_and_stay_unset_after_halving(mq):
    calls = []

    @mq.batch(name="apply", queue=mq.default_queue, size=8)
    def apply(patches: list[Patch], common: Patch) -> list[dict]:
        calls.append(len(patches))
        if len(patches) > 1:
            raise ValueError("one at a time")
        return [update(common) | update(each) for each in patches]

    jobs = [
        apply.enqueue(Patch(name="a"), Patch()),
        apply.enqueue(Patch(), common=Patch()),
        apply.enqueue(Patch(), Patch(active=True)),
    ]
    burst(mq)
    assert [job.get(0) for job in jobs] == [{"name": "a"}, {}, {"active": True}]
    assert max(calls) == 2


def test_resumed_gather_distinguishes_calls_that_differ_only_in_unset_fields():
    job = EchoMQ().job(update)
    calls = [fingerprint(job.s(Patch())), fingerprint(job.s(Patch(active=True)))]
    assert paired(calls, calls[::-1]) == [1, 0]


def test_partial_model_sent_as_a_dict_stays_partial_in_results_and_signals(mq):
    job, patched = mq.job(update), Signal("patched", Patch)
    parent = chain(job.s(Patch(name="a")), job.s(previous())).enqueue()
    waiting = mq.job(name="waits")(lambda: update(current_job().receive(patched, timeout=60))).enqueue()
    waiting.signal(patched, update(Patch(name="a")))
    burst(mq)
    assert parent.get(0) == waiting.get(0) == {"name": "a"}


def prepare(name: str) -> Patch:
    return Patch(name=name)


def prepare_each(*names: str) -> Iterator[Patch]:
    yield from map(prepare, names)


def whole(name):
    return {"name": name, "e-mail": None, "active": True}


@pytest.mark.parametrize("codec", [None, Zipped()])
def test_result_keeps_its_unset_fields_for_every_reader_with_the_annotation(server, queue, codec):
    with EchoMQ(server.url, default_queue=queue, codec=codec) as mq:
        first, stream, second = mq.job(prepare), mq.job(prepare_each), mq.job(update)

        @mq.job(name="merge")
        def merge(own: Patch, patches: list[Patch]) -> list[dict]:
            return [update(patch) for patch in (own, *patches)]

        @mq.job(name="gathers")
        def gathers() -> Patch:
            return current_job().gather("all", [first.s("a")])[0]

        @mq.job(name="complete")
        def complete() -> Patch:
            return Patch(**whole("c"))

        single, items, gathered = first.enqueue("a"), stream.enqueue("a", "b"), gathers.enqueue()
        chained = chain(first.s("a"), second.s(previous())).enqueue()
        merged = chain(group(complete.s(), first.s("a")), merge.s(Patch(), patches=results())).enqueue()
        burst(mq)
        patches = [single.get(0), single.info().result, gathered.get(0), items.get(0)[0], next(iter(items.stream(0)))]
        assert [*map(update, patches), chained.get(0)] == [{"name": "a"}] * 6
        assert merged.get(0) == [{}, {"name": "c", "email": None, "active": True}, {"name": "a"}]
        with mq.eager():
            assert chain(first.s("a"), second.s(previous())).enqueue().get(0) == {"name": "a"}


@pytest.mark.parametrize("codec", [None, Zipped()])
def test_readers_without_the_annotation_get_all_fields_as_plain_json(server, queue, codec):
    seen = []
    with EchoMQ(server.url, default_queue=queue, codec=codec) as mq:

        @mq.job(name="report")
        def report(success: Success) -> None:
            seen.append(success.result)

        @mq.job(name="parent")
        def parent(plain: dict) -> None:
            seen.extend([plain, current_job().children()[0].result])

        first, items = mq.job(prepare), mq.job(prepare_each).enqueue("a")
        single = first.options(on_success=report).enqueue("a")
        chain(first.s("a"), parent.s(previous())).enqueue()
        burst(mq)
        assert [*seen, mq.handle(single.id).get(0), *mq.handle(items.id).stream(0)] == [whole("a")] * 5
        assert b'data: {"name":"a","e-mail":null,"active":true}\n' in b"".join(items.stream(0).sse_blocking())


def test_item_that_is_read_before_the_result_keeps_its_unset_fields(mq):
    @mq.job(name="waits")
    def waits() -> Iterator[Patch]:
        yield prepare("a")
        current_job().sleep("pause", 3_600)

    job = waits.enqueue()
    burst(mq)
    assert update(next(iter(job.stream(60)))) == {"name": "a"}


def test_previous_result_keeps_its_unset_fields_when_a_batch_call_is_repeated(mq):
    @mq.batch(name="apply", queue=mq.default_queue + "-batch", size=2)
    def apply(patches: list[Patch]) -> list[dict]:
        if len(patches) > 1:
            raise ValueError("one at a time")
        return [*map(update, patches)]

    first = mq.job(prepare)
    flows = [chain(first.s(name), apply.s(previous())).enqueue() for name in "ab"]
    burst(mq, queues=[first.queue])
    burst(mq)
    assert [flow.get(0) for flow in flows] == [{"name": "a"}, {"name": "b"}]


def test_result_has_a_prefix_only_if_fields_are_unset_and_the_prefix_has_no_size_limit():
    usual = b'{"name":"a","e-mail":null,"active":true}'
    returns = ReturnValue("prepare", prepare, Codecs(None), len(usual))
    assert returns.encoded(Patch(**whole("a"))) == usual
    name, rest = split_type(returns.encoded(prepare("a")))
    assert (name[:7], rest) == ("|unset:", usual)


def test_unset_fields_do_not_count_towards_the_size_of_a_stream(server, queue):
    with EchoMQ(server.url, default_queue=queue, max_payload=3 * len(encoding.encode_value([whole("a")]))) as mq:
        job = mq.job(name="each")(prepare_each).enqueue("a", "b", "c")
        burst(mq)
        assert len(job.get(0)) == 3


def test_codec_encodes_the_unset_fields_of_a_result():
    def by_user() -> dict[str, Patch]: ...

    name, rest = split_type(ReturnValue("by_user", by_user, Codecs(Reversing()), 100).encoded({"bob@": Patch()}))
    assert b"bob@" not in zlib.decompress(b64decode(name.removeprefix("|unset:"))) + rest


@pytest.mark.parametrize("listed", [b"A", b"AAAA", b64encode(zlib.compress(b"[1]"))])
def test_damaged_prefix_raises_result_error(listed):
    with pytest.raises(ResultError, match="cannot be read"):
        ReturnValue("prepare", prepare, Codecs(None), 100).value(b"=|unset:%b {}" % listed)


def resumed_twice(mq, fetch, tree):
    """Run a job that has a step and then waits. Return the step's value in both runs, and the signal's, `tree`."""
    seen, go = [], Signal("go", Tree)

    @mq.job(name="resumes")
    def resumes() -> None:
        seen.append(current_job().step("fetch", fetch))
        seen.append(current_job().receive(go, timeout=3_600))

    job = resumes.enqueue()
    burst(mq)
    job.signal(go, tree)
    burst(mq)
    job.get(0)
    return seen


@pytest.mark.parametrize("codec", [None, Zipped()])
def test_steps_and_signals_keep_set_fields_in_a_later_run(server, queue, codec):
    tree = random_tree(random.Random(1))

    def fetch() -> Tree:
        return tree

    with EchoMQ(server.url, default_queue=queue, codec=codec) as mq:
        assert described(resumed_twice(mq, fetch, tree)) == described([tree] * 3)


def test_step_with_a_union_type_keeps_set_fields(mq):
    tree = Tree(pet=Dog())

    def fetch() -> Cat | Tree:
        return tree

    assert described(resumed_twice(mq, fetch, tree)) == described([tree] * 3)
    with mq.eager():
        job = mq.job(name="eager")(lambda: sorted(current_job().step("fetch", fetch).model_fields_set))
        assert job.enqueue().get(0) == ["pet"]


def test_step_with_a_union_type_records_only_the_name_of_the_member_before_its_usual_json():
    data, _ = StepValue("the step", Cat | Dog, EchoMQ()).stored(Dog())
    assert split_unset(data)[0] == b'=|Dog {"kind":"dog","age":0}'


def test_step_stores_its_usual_json_after_a_type_name_that_lists_the_unset_fields():
    data, _ = StepValue("the step", Patch, EchoMQ()).stored(Patch(name="ada"))
    name, rest = split_type(data)
    assert rest == b'{"name":"ada","e-mail":null,"active":true}'
    assert json.loads(zlib.decompress(b64decode(name.removeprefix("|unset:")))) == [[[0], ["e-mail", "active"]]]


def test_unset_fields_of_steps_do_not_count_towards_the_size_of_the_memo(server, queue):
    def fetch() -> list[Patch]:
        return [Patch()] * 20

    size = len(encoding.encode_value(fetch()))
    with EchoMQ(server.url, default_queue=queue, max_payload=size) as mq:

        @mq.job(name="fills")
        def fills() -> None:
            for number in range(MAX_MEMO_PAYLOADS):
                current_job().step(f"fetch:{number}", fetch)
                current_job().sleep(f"pause:{number}", 0)

        job = fills.enqueue()
        burst(mq)
        assert job.get(0) is None
