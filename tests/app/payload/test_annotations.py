"""No code receives a value through an annotation that can't be evaluated, and such an annotation spoils no other."""

import sys
from dataclasses import dataclass
from decimal import Decimal
from enum import StrEnum
from typing import TYPE_CHECKING, TypedDict

import pytest

from echomq import Depends, EchoMQ, Signal, Snooze, chain, current_job, previous
from echomq.errors import JobDefinitionError, ResultError
from support.apps import burst
from support.pages import show

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator, Mapping, Sequence

    from billing import Hidden

lazy from no_such_module import Missing


class Outcome(StrEnum):
    DECLINED = "declined"


@dataclass
class Invoice:
    total: int


class Payment(TypedDict):
    outcome: Hidden


type Answer = Hidden | None
type LazyAnswer = Missing | None


@pytest.fixture
def mend(monkeypatch):
    """Defines the hidden name, as a corrected import would."""
    return lambda: monkeypatch.setattr(sys.modules[__name__], "Hidden", Outcome, raising=False)


def direct(value: Hidden) -> Hidden: ...
def nested(*, value: list[Hidden]) -> Sequence[Hidden]: ...
def aliased(value: Answer) -> Answer: ...
def in_a_field(value: Payment) -> Payment: ...
def lazily(value: Missing) -> Missing: ...
def lazily_aliased(value: LazyAnswer) -> LazyAnswer: ...
def namesake(value: Collection) -> Collection: ...


UNKNOWN = [direct, nested, aliased, in_a_field, lazily, lazily_aliased, namesake]


def test_worker_does_not_start_and_names_every_job_with_such_a_required_parameter(mq):
    sent = [mq.job(name=function.__name__)(function).enqueue(value="declined") for function in UNKNOWN]

    @mq.batch(name="batch", queue=f"{mq.default_queue}-other", size=2)
    def batch(value: list[Hidden]) -> None: ...

    with pytest.raises(JobDefinitionError, match="`lazy from`") as refusal:
        burst(mq)
    listed = str(refusal.value).splitlines()[1:]
    assert [line.split("'")[3] for line in listed] == [*(job.name for job in sent), "batch"]
    assert listed[0] == "  argument 'value' of job 'direct' (NameError: name 'Hidden' is not defined)"
    assert "ModuleNotFoundError: No module named 'no_such_module'" in listed[5]
    assert {job.state() for job in sent} == {"pending"}


def test_drain_is_refused_only_for_its_queues_and_until_the_type_is_known(server, mend):
    mq, seen = EchoMQ(), []

    @mq.job(queue="billing")
    def record(outcome: Hidden, invoice: Invoice) -> None:
        seen.append(outcome)

    with mq.testing(server.url):
        record.enqueue(Outcome.DECLINED, Invoice(1))
        assert mq.enqueued()[0].args == ("declined", Invoice(1))
        mq.job(name="other")(lambda: None).enqueue()
        assert mq.drain_blocking(queues=["default"]).completed == 1
        with pytest.raises(JobDefinitionError, match="'outcome'"):
            mq.drain_blocking()
        mend()
        mq.drain_blocking()
    assert seen[0] is Outcome.DECLINED


@pytest.mark.parametrize("is_eager", [False, True])
@pytest.mark.parametrize("way", ["by position", "by keyword", "in *args", "in **kwargs", "from a child"])
def test_job_that_passes_a_value_for_such_an_optional_parameter_does_not_run(server, mend, way, is_eager):
    mq, seen = EchoMQ(), []

    @mq.job
    def record(outcome: Hidden | None = None, *more: Hidden, **named: Hidden) -> None:
        seen.append([each for each in (outcome, *more, *named.values()) if each])

    child = mq.job(name="child")(lambda: "declined")
    send = {
        "by position": lambda: record.enqueue("declined"),
        "by keyword": lambda: record.enqueue(outcome="declined"),
        "in *args": lambda: record.enqueue(None, "declined"),
        "in **kwargs": lambda: record.enqueue(first="declined"),
        "from a child": lambda: chain(child.s(), record.s(previous())).enqueue().job,
    }[way]
    with mq.eager() if is_eager else mq.testing(server.url):
        job, *_ = send(), record.enqueue(), record.enqueue(None)
        mq.drain_blocking()
        assert seen == [[], []]
        assert "cannot be evaluated" in job.info().error
        mend()
        send()
        mq.drain_blocking()
    assert seen[2][0] is Outcome.DECLINED


def test_dashboard_without_the_type_can_still_send_a_copy(mq):
    job = mq.job(name="direct", lane_by="value")(direct).enqueue("declined")
    job.cancel()
    show(mq, f"job?id={job.id}").press("Edit and run a copy").press("Run the copy")
    assert mq.inspect.jobs(state="pending").count() == 1


def test_dependencies_containers_and_other_annotations_are_not_affected(mq):
    def connect(settings: Hidden = Depends(lambda: None)) -> Missing: ...

    @mq.job
    def bill(
        drafts: Sequence[Invoice], prices: Mapping[int, Decimal], db: Hidden = Depends(connect)
    ) -> Iterator[Invoice]:
        yield from (Invoice(int(prices[draft.total] * 2)) for draft in drafts)

    job = bill.enqueue([Invoice(7)], {7: Decimal("1.5")})
    burst(mq)
    assert job.get(0) == [Invoice(3)]


def test_such_a_result_is_stored_but_cannot_be_read(mq, server, caplog, mend):
    def returning(function, value):
        def stub():
            return value

        stub.__annotate__ = function.__annotate__
        return stub

    def items() -> Iterator[Hidden]:
        yield Outcome.DECLINED

    def batch(rows: list[int]) -> list[Answer | ValueError]:
        return [Outcome.DECLINED]

    sent = [mq.job(name=each.__name__)(returning(each, Outcome.DECLINED)).enqueue() for each in UNKNOWN]
    sent.append(mq.batch(name="batch", queue=f"{mq.default_queue}-other", size=2)(batch).enqueue(1))
    sent.append(mq.job(name="items")(items).enqueue())
    nothing = mq.job(name="nothing")(returning(direct, None)).enqueue()
    burst(mq)
    warned = [record.args[0] for record in caplog.records if "cannot be read" in record.message]
    assert warned == [job.name for job in (*sent, nothing)]
    for job in sent:
        with pytest.raises(ResultError, match=r"cannot be evaluated here: \w+Error.*`lazy from`"):
            job.get(0)
    with pytest.raises(ResultError, match="cannot be evaluated"):
        list(sent[-1].stream())
    assert nothing.get(0) is None
    mend()
    with EchoMQ(server.url, default_queue=mq.default_queue) as reader:
        assert reader.job(name="direct")(direct).handle(sent[0].id).get(0) is Outcome.DECLINED


@pytest.mark.parametrize("is_nested", [False, True])
def test_step_with_an_enum_is_recorded_but_restored_only_once_its_type_is_known(mq, mend, is_nested):
    charges, seen = [], []

    def define():
        def charge() -> Hidden:
            charges.append(1)
            return Outcome.DECLINED

        def charge_all() -> dict[str, list[Hidden]]:
            return {"all": [charge()]}

        return charge_all if is_nested else charge

    def fetch() -> Missing:
        return {"status": [200]}

    @mq.job(max_attempts=1)
    def pay() -> None:
        assert current_job().step("fetch", fetch) == {"status": [200]}
        value = current_job().step("charge", define())
        seen.append(type(value["all"][0] if is_nested else value))
        if len(seen) == 1:
            raise Snooze(0)

    job = pay.enqueue()
    burst(mq)
    assert "step 'charge' has an annotation that cannot be evaluated" in job.info().error
    mend()
    job.retry()
    burst(mq)
    assert (job.state(), charges, seen) == ("completed", [1], [Outcome, Outcome])


def test_step_value_that_holds_itself_makes_the_job_dead(mq):
    def fetch() -> Hidden:
        value = []
        value.append(value)
        return value

    job = mq.job(name="work")(lambda: current_job().step("fetch", fetch)).enqueue()
    burst(mq)
    assert "step 'fetch' cannot be kept" in job.info().error


def test_such_a_signal_is_stored_but_not_received(mq):
    paid = Signal("paid", Payment)
    job = mq.job(name="work", max_attempts=1)(lambda: current_job().receive(paid, timeout=60)).enqueue()
    assert job.signal(paid, {"outcome": Outcome.DECLINED})
    burst(mq)
    assert "signal 'paid' has an annotation that cannot be evaluated" in job.info().error
