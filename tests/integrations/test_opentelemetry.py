"""`OpenTelemetry()` carries a trace from the sender to every kind of job, with the real SDK."""

from __future__ import annotations

import asyncio
import dataclasses
import json
from collections.abc import Callable, Iterator
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from opentelemetry import baggage, context, trace
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader
from opentelemetry.sdk.trace import ReadableSpan, TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.trace import SpanKind, StatusCode

from echomq import (
    Cancel,
    Discard,
    EchoMQ,
    Failure,
    InvalidInputError,
    Retry,
    Snooze,
    Success,
    Worker,
    current_job,
    flow,
    jobs,
    mint,
)
from echomq.errors import ConnectError, EnqueueManyError
from echomq.opentelemetry import OpenTelemetry
from echomq.protocol.keys import keys
from support.apps import ahead, burst, envelope
from support.servers import Server, reserved_port, wait_until
from support.subprocesses import cli, python


class Seen:
    """An SDK that keeps what it is given in memory."""

    def __init__(self) -> None:
        self.exporter, self.reader = InMemorySpanExporter(), InMemoryMetricReader()
        traces = TracerProvider(shutdown_on_exit=False)
        traces.add_span_processor(SimpleSpanProcessor(self.exporter))
        self.providers = {
            "tracer_provider": traces,
            "meter_provider": MeterProvider([self.reader], shutdown_on_exit=False),
        }
        self.span = traces.get_tracer("shop").start_as_current_span

    def spans(self, operation: str, job: str) -> list[ReadableSpan]:
        wanted = {"messaging.operation.name": operation, "messaging.echomq.job": job}.items()
        return [each for each in self.exporter.get_finished_spans() if wanted <= dict(each.attributes).items()]

    def one(self, operation: str, job: str) -> ReadableSpan:
        (span,) = self.spans(operation, job)
        return span

    def metric(self, name: str) -> Any:
        (scope,) = self.reader.get_metrics_data().resource_metrics[0].scope_metrics
        return next(each for each in scope.metrics if each.name == name)


@pytest.fixture
def seen(caplog: pytest.LogCaptureFixture) -> Iterator[Seen]:
    yield Seen()
    # The SDK only logs its complaints, such as a context that is detached in the wrong thread.
    assert [each for each in caplog.get_records("call") if each.name.startswith("opentelemetry")] == []


@pytest.fixture
def mq(server: Server, queue: str, seen: Seen) -> Iterator[EchoMQ]:
    with EchoMQ(server.url, default_queue=queue, middleware=[OpenTelemetry(**seen.providers)], backoff=0) as mq:
        yield mq


def work_off(mq: EchoMQ) -> None:
    while any(ahead(mq, mq.default_queue)):
        burst(mq)


def is_child(span: ReadableSpan, parent: ReadableSpan) -> bool:
    return (span.context.trace_id, span.parent.span_id) == (parent.context.trace_id, parent.context.span_id)


@pytest.mark.parametrize("kind", ["plain", "async"])
def test_trace_context_propagates_from_the_request_into_the_job(
    mq: EchoMQ, server: Server, queue: str, seen: Seen, kind: str
) -> None:
    inside = []

    def plain() -> None:
        with seen.span("query") as query:
            inside.extend((query, baggage.get_baggage("tenant"), current_job().worker))

    async def awaited() -> None:
        await asyncio.sleep(0)
        plain()

    work = mq.job(name="work")(plain if kind == "plain" else awaited)
    token = context.attach(baggage.set_baggage("tenant", "acme"))
    with seen.span("request") as request:
        job = work.enqueue()
    context.detach(token)
    burst(mq)

    sent, ran, (query, tenant, worker) = seen.one("enqueue", "work"), seen.one("process", "work"), inside
    assert (sent.name, sent.kind) == (f"enqueue {queue}", SpanKind.PRODUCER)
    assert (ran.name, ran.kind) == (f"process {queue}", SpanKind.CONSUMER)
    assert all(map(is_child, (sent, ran, query), (request, sent, ran), strict=False))
    assert [link.context.span_id for link in ran.links] == [sent.context.span_id]
    assert (tenant, ran.status.status_code) == ("acme", StatusCode.UNSET)
    both = {"messaging.system": "echomq", "messaging.destination.name": queue, "messaging.echomq.job": "work"}
    both["server.address"] = str(server.socket_path)
    assert sent.attributes == both | {"messaging.operation.name": "enqueue", "messaging.operation.type": "create"}
    assert ran.attributes == both | {
        "messaging.operation.name": "process",
        "messaging.operation.type": "process",
        "messaging.message.id": job.id,
        "messaging.client.id": worker,
        "messaging.echomq.attempt": 1,
    }
    call = seen.one("send", "work")
    assert (call.name, call.kind, call.status.is_ok) == (f"send {queue}", SpanKind.CLIENT, True)
    assert is_child(call, request)
    assert sent.end_time <= call.start_time < call.end_time <= request.end_time
    assert [link.context.span_id for link in call.links] == [sent.context.span_id]
    assert call.attributes == both | {
        "messaging.operation.name": "send",
        "messaging.operation.type": "send",
        "messaging.message.id": job.id,
    }
    for name in ("client.operation.duration", "client.sent.messages", "client.consumed.messages", "process.duration"):
        (point,) = seen.metric(f"messaging.{name}").data.data_points
        assert both.items() <= point.attributes.items()


WAYS: dict[str, tuple[int, Callable[[Any], Any]]] = {
    "enqueue": (1, lambda work: work.enqueue()),
    "aenqueue": (1, lambda work: asyncio.run(work.aenqueue())),
    "a call": (1, lambda work: work.s().enqueue()),
    "with an expiry": (1, lambda work: work.options(expires=60).enqueue()),
    "enqueue_many": (3, lambda work: work.mq.enqueue_many(work.s() for _ in range(3))),
    "aenqueue_many": (3, lambda work: asyncio.run(work.mq.aenqueue_many(work.s() for _ in range(3)))),
    "a flow": (3, lambda work: flow(work.s(), [flow(work.s(), [work.s()])]).enqueue()),
    "an awaited flow": (2, lambda work: asyncio.run(flow(work.s(), [work.s()]).aenqueue())),
    "a flow among many": (3, lambda work: work.mq.enqueue_many([work.s(), flow(work.s(), [work.s()])])),
}
"""How many jobs each way sends, and how."""


def sent_counts(seen: Seen) -> dict[str | None, int]:
    points = seen.metric("messaging.client.sent.messages").data.data_points
    return {each.attributes.get("error.type"): each.value for each in points}


@pytest.mark.parametrize("way", WAYS)
def test_every_send_method_creates_one_span_linked_to_its_jobs(mq: EchoMQ, seen: Seen, way: str) -> None:
    count, send = WAYS[way]
    send(mq.job(name="work")(lambda: None))
    call, made = seen.one("send", "work"), seen.spans("enqueue", "work")
    assert {link.context.span_id for link in call.links} == {each.context.span_id for each in made}
    assert call.attributes.get("messaging.batch.message_count") == (None if count == 1 else count)
    assert any(is_child(call, each) for each in made)  # no span was current
    assert (call.status.is_ok, sent_counts(seen)) == (True, {None: count})


@pytest.mark.parametrize("way", WAYS)
def test_failed_send_records_its_error_on_the_span(seen: Seen, way: str) -> None:
    count, send = WAYS[way]
    with reserved_port() as port:
        mq = EchoMQ(f"valkey://:secret@127.0.0.1:{port}", patience=0, middleware=[OpenTelemetry(**seen.providers)])
        with mq, pytest.raises(ConnectError):
            send(mq.job(name="work")(lambda: None))
    call = seen.one("send", "work")
    assert (call.attributes["server.address"], call.attributes["server.port"]) == ("127.0.0.1", port)
    assert call.attributes["error.type"].endswith(".ConnectError")
    assert (call.status.status_code, [each.name for each in call.events]) == (StatusCode.ERROR, ["exception"])
    assert "secret" not in call.status.description + str(call.attributes)
    assert sent_counts(seen) == {call.attributes["error.type"]: count}
    (took,) = seen.metric("messaging.client.operation.duration").data.data_points
    assert took.attributes["error.type"] == call.attributes["error.type"]


@pytest.mark.leaves_unsound("a key of the wrong type")
def test_a_bulk_send_counts_only_the_refused_jobs_as_failed(mq: EchoMQ, server: Server, queue: str, seen: Seen) -> None:
    work = mq.job(name="work")(lambda: None)
    broken = mq.job(name="broken", queue=f"{queue}-broken")(lambda: None)
    with server.client() as raw:
        raw.execute("SET", keys(broken.queue).pending, "in the way")
    with pytest.raises(EnqueueManyError):
        mq.enqueue_many([work.s(), broken.s(), work.s()])
    call = seen.exporter.get_finished_spans()[-1]
    assert call.name == "send"
    assert not {"messaging.destination.name", "messaging.echomq.job"} & call.attributes.keys()
    assert sent_counts(seen) == {None: 2, call.attributes["error.type"]: 1}


def test_apps_sharing_the_middleware_each_report_their_own_server_address(
    mq: EchoMQ, server: Server, seen: Seen
) -> None:
    other = EchoMQ("valkey://127.0.0.1:1")  # it sends nothing
    with EchoMQ(server.url, default_queue=mq.default_queue) as first:
        other.middleware(first.middleware(OpenTelemetry(**seen.providers)))
        first.job(name="first")(lambda: None).s()
        other.job(name="other")(lambda: None).s()
        mq.enqueue_many([])
    addresses = [each.attributes["server.address"] for each in seen.exporter.get_finished_spans()]
    assert addresses == [str(server.socket_path), "127.0.0.1"]


def test_job_span_is_linked_instead_of_nested_when_the_parent_option_is_false(
    server: Server, queue: str, seen: Seen
) -> None:
    with EchoMQ(server.url, default_queue=queue, middleware=[OpenTelemetry(parent=False, **seen.providers)]) as mq:
        mq.job(name="work")(lambda: None).enqueue()
        with seen.span("around the worker"):
            burst(mq)
    sent, ran = seen.one("enqueue", "work"), seen.one("process", "work")
    assert ran.parent is None
    assert ran.context.trace_id != sent.context.trace_id
    assert [link.context.span_id for link in ran.links] == [sent.context.span_id]
    with pytest.raises(InvalidInputError, match="parent"):
        OpenTelemetry(parent="no")


def test_each_attempt_records_a_span_and_duration_but_only_the_first_a_wait_time(mq: EchoMQ, seen: Seen) -> None:
    @mq.job(name="work")
    def work() -> None:
        if current_job().attempt == 1:
            raise ValueError("no way to redis://ada:secret@db")

    work.enqueue()
    work_off(mq)
    failed, done = seen.spans("process", "work")
    assert all(is_child(each, seen.one("enqueue", "work")) for each in (failed, done))
    assert [each.attributes["messaging.echomq.attempt"] for each in (failed, done)] == [1, 2]
    assert [each.status.status_code for each in (failed, done)] == [StatusCode.ERROR, StatusCode.UNSET]
    assert failed.status.description.startswith("no way to redis://")
    (event,) = failed.events
    assert event.attributes["exception.type"] == "ValueError"
    assert ", in work\n" in event.attributes["exception.stacktrace"]
    assert "secret" not in failed.status.description + event.attributes["exception.message"]

    runs, waits = seen.metric("messaging.process.duration"), seen.metric("messaging.echomq.wait.duration")
    counts = {each.attributes.get("error.type"): each.count for each in runs.data.data_points}
    assert counts == {"ValueError": 1, None: 1}
    (wait,) = waits.data.data_points
    assert (runs.unit, waits.unit, wait.count, wait.explicit_bounds[-1]) == ("s", "s", 1, 900)
    assert 0 < wait.sum < 60
    assert "messaging.message.id" not in wait.attributes


@dataclasses.dataclass(frozen=True)
class FrozenError(Exception):
    def __str__(self) -> str:
        raise RuntimeError


def retry_from(cause: Exception) -> Retry:
    again = Retry()
    again.__cause__ = cause
    return again


@pytest.mark.table
@pytest.mark.parametrize(
    ("error", "kind"),
    [
        (Snooze(3_600), None),
        (Cancel("gone"), None),
        (Discard("never"), "Discard"),
        (retry_from(KeyError(1)), "KeyError"),
        (asyncio.CancelledError(), "CancelledError"),
        (FrozenError(), "FrozenError"),
        (ExceptionGroup("", [Snooze(3_600)]), None),
        (ExceptionGroup("", [Cancel("gone")]), None),
        (ExceptionGroup("", [Snooze(3_600), KeyError(1)]), "KeyError"),
    ],
    ids=lambda each: each if isinstance(each, str) else type(each).__name__,
)
def test_exceptions_other_than_snooze_and_cancel_mark_the_span_as_failed(
    mq: EchoMQ, seen: Seen, error: BaseException, kind: str | None
) -> None:
    @mq.job(name="work", max_attempts=1)
    async def work() -> None:
        raise error

    job = work.enqueue()
    burst(mq)
    span = seen.one("process", "work")
    assert span.attributes.get("error.type", "").rpartition(".")[2] == (kind or "")
    assert span.status.is_ok == (kind is None)
    if kind is not None:
        assert job.info().failed_attempts[0].error_class.endswith(span.attributes["error.type"])


def test_sleeping_job_gets_one_ok_span_per_run_in_one_trace(mq: EchoMQ, seen: Seen) -> None:
    @mq.job(name="work")
    def work() -> None:
        current_job().sleep("nap", hours=1)

    job = work.enqueue()
    burst(mq)
    job.promote()
    burst(mq)
    runs = seen.spans("process", "work")
    assert [(span.status.is_ok, span.events) for span in runs] == [(True, ())] * 2
    assert len({span.context.trace_id for span in runs}) == 1


async def test_job_handed_back_at_shutdown_has_an_ok_span(mq: EchoMQ, seen: Seen) -> None:
    @mq.job(name="work")
    async def work() -> None:
        worker.stop()
        await asyncio.Event().wait()

    worker = Worker(mq, grace=timedelta(0))
    await work.aenqueue()
    await worker.serve()
    assert seen.one("process", "work").status.is_ok


@pytest.mark.parametrize("kind", ["plain", "async"])
def test_a_timeout_is_an_error_and_its_callback_stays_in_the_trace(mq: EchoMQ, seen: Seen, kind: str) -> None:
    def plain() -> None:
        wait_until(lambda: current_job().cancelled)

    async def awaited() -> None:
        await asyncio.Event().wait()

    @mq.job(name="page")
    async def page(failure: Failure) -> None: ...

    mq.job(name="work", timeout=0.02, max_attempts=1, on_dead=page)(plain if kind == "plain" else awaited).enqueue()
    asyncio.run(Worker(mq, burst=True).serve())
    wait_until(lambda: seen.spans("process", "work"))
    ran = seen.one("process", "work")
    assert (ran.attributes["error.type"], ran.status.description) == ("TimeoutError", "not done after 20 ms")
    assert seen.one("process", "page").context.trace_id == ran.context.trace_id


def test_flows_callbacks_and_the_sends_of_a_job_share_the_trace(mq: EchoMQ, queue: str, seen: Seen) -> None:
    @mq.job(name="thank")
    def thank(success: Success) -> None: ...

    inner, child = mq.job(name="inner")(lambda: None), mq.job(name="child")(lambda: None)
    parent = mq.job(name="parent", on_success=thank)(lambda: inner.enqueue().id)
    with seen.span("request") as request:
        flow(parent.s(), [child.s(), child.s()]).enqueue()
    work_off(mq)
    spans = seen.exporter.get_finished_spans()
    assert {each.context.trace_id for each in spans} == {request.context.trace_id}
    assert len(spans) == 1 + 2 * 5 + 2  # the request, two for each job, and the sends of the flow and of `inner`
    for name in ("thank", "inner"):
        assert is_child(seen.one("enqueue", name), seen.one("process", "parent"))
        assert is_child(seen.one("process", name), seen.one("enqueue", name))
    assert seen.one("enqueue", "thank").name == f"enqueue {queue}"


def test_callback_unknown_to_this_worker_stays_in_the_trace(mq: EchoMQ, seen: Seen) -> None:
    mq.job(name="work")(lambda: None)
    mq.run(jobs.enqueue(mq.default_queue, mint(), b'{"v":1,"job":"work","on_success":"billing.thank"}'))
    burst(mq)
    sent, (callback,) = seen.one("enqueue", "billing.thank"), mq.inspect.jobs(name="billing.thank")
    assert is_child(sent, seen.one("process", "work"))
    assert f"{sent.context.span_id:016x}" in callback.meta["otel"]["traceparent"]


def test_each_schedule_run_starts_a_new_trace(mq: EchoMQ, seen: Seen) -> None:
    with seen.span("deploy") as deploy:
        mq.job(name="work")(lambda: None).cron("0 0 29 2 *", name="rare").register()
    for _ in range(2):
        mq.schedule("rare").run_now()
        burst(mq)
    runs = seen.spans("process", "work")
    assert [(each.parent, each.links) for each in runs] == [(None, ())] * 2
    assert len({each.context.trace_id for each in (*runs, deploy)}) == 3


def test_trace_context_passed_in_meta_is_used_unchanged(mq: EchoMQ, seen: Seen) -> None:
    given = {"traceparent": f"00-{7:032x}-{8:016x}-01"}
    mq.job(name="work")(lambda: None).options(meta={"otel": given}).enqueue()
    burst(mq)
    parent = seen.one("process", "work").parent
    assert (parent.trace_id, parent.span_id) == (7, 8)
    assert seen.spans("enqueue", "work") == []
    assert [link.context.span_id for link in seen.one("send", "work").links] == [8]


@pytest.mark.parametrize("sent", ["text", None, {"traceparent": 7, "baggage": [1]}, {"traceparent": "no"}])
def test_malformed_trace_context_does_not_fail_the_job(mq: EchoMQ, seen: Seen, sent: object) -> None:
    job = mq.job(name="work")(lambda: 1).options(meta={"otel": sent}).enqueue()
    burst(mq)
    assert (job.state(), seen.one("process", "work").parent) == ("completed", None)


def test_eager_mode_restores_the_callers_current_span(mq: EchoMQ, seen: Seen) -> None:
    work = mq.job(name="work")(lambda: None)
    with mq.eager(), seen.span("request") as request:
        work.enqueue()
        assert trace.get_current_span() is request
    assert is_child(seen.one("process", "work"), seen.one("enqueue", "work"))
    assert seen.spans("send", "work") == []


def test_no_trace_meta_is_added_to_jobs_without_an_sdk(server: Server, queue: str) -> None:
    with EchoMQ(server.url, default_queue=queue, middleware=[OpenTelemetry()]) as mq:
        job = mq.job(name="work")(lambda: 1).enqueue()
        assert "meta" not in envelope(mq, job)
        burst(mq)
        assert job.state() == "completed"


IN_PROCESS = """
import sys
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor, ConsoleSpanExporter
from echomq import EchoMQ, Success
from echomq.opentelemetry import OpenTelemetry

mq = EchoMQ(middleware=[OpenTelemetry()])
provider = TracerProvider()
exporter = ConsoleSpanExporter(out=open("spans", "a"), formatter=lambda span: span.to_json(None) + "\\n")
provider.add_span_processor(BatchSpanProcessor(exporter, schedule_delay_millis=3_600_000))
trace.set_tracer_provider(provider)

@mq.job(name="thank")
def thank(success: Success) -> None: ...

@mq.job(name="work", process=True, on_success=thank)
def work() -> None: ...

if __name__ == "__main__":
    work.enqueue()
    assert "echomq.runtime" not in sys.modules
"""


@pytest.mark.slow
def test_a_job_process_exports_its_spans_when_it_ends(server: Server, tmp_path: Path) -> None:
    (tmp_path / "tasks.py").write_text(IN_PROCESS)
    where = {"folder": tmp_path, "ECHOMQ_URL": server.url}
    for done in (python("tasks.py", **where), cli("worker", "tasks:mq", "--burst", "--pool", "1", **where)):
        assert done.returncode == 0, done.stderr
    spans = [json.loads(line) for line in (tmp_path / "spans").read_text().splitlines()]
    assert sorted((each["attributes"]["messaging.echomq.job"], each["name"]) for each in spans) == [
        *[(job, f"{operation} default") for job in ("thank", "work") for operation in ("enqueue", "process")],
        ("work", "send default"),
    ]
    assert len({each["context"]["trace_id"] for each in spans}) == 1
