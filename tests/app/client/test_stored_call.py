"""A call that was stored as text and sent later makes the job that sending it at once would have made."""

from __future__ import annotations

import json
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from echomq import Dedup, EchoMQ, InvalidInputError, Job, State, metrics, mint
from echomq.app.client.send_options import BY_KEYWORD
from echomq.app.client.sending import send
from echomq.app.client.stored_call import load_call, store_call
from echomq.app.jobs.job_function import Bound, handle_of, send_of
from support.apps import envelope
from support.servers import Server

HOUR_MS = 3_600_000
TEXT = 'ü \x00 " \\ \u2028 😀'


@pytest.fixture
def mail(mq: EchoMQ):
    @mq.job(name="mail", on_dead="alert")
    def mail(to: str = TEXT, big: int = 0) -> None: ...

    return mail


def stored(call: Bound[Any]) -> dict[str, Any]:
    return json.loads(store_call(send_of(call.job, call.options, call.queue), call.encoded)[1])


def sent(mq: EchoMQ, row: dict[str, Any], waited_ms: int = 0) -> Job[Any]:
    job, payload = load_call(json.dumps(row | {"added_ms": row["added_ms"] - waited_ms}))
    return handle_of(mq, job, send(mq, job, payload))


def test_each_send_option_round_trips_or_is_rejected(mq: EchoMQ, queue: str, mail) -> None:
    kept = {
        "queue": f"{queue}-other",
        "lane": "acme ü",
        "priority": -7,
        "max_attempts": 3,
        "timeout": 5,
        "expires": 60,
        "result_ttl": 7_200,
        "meta": {"trace": [1, None]},
        "on_success": "thank",
        "on_failure": "note",
        "on_dead": "mourn",
    }
    call = mail.options(**kept).at(datetime(2090, 1, 1, tzinfo=UTC)).s(TEXT, big=2**70)
    job, _ = load_call(json.dumps(stored(call), separators=(",", ":")))
    assert {name: getattr(job.options, each.name) for name, each in BY_KEYWORD.items() if name in kept} == {
        name: getattr(call.options, BY_KEYWORD[name].name) for name in kept
    }
    later, at_once = sent(mq, stored(call), HOUR_MS), call.enqueue()
    rows = [mq.run(metrics.row(each.queue, each.id)) | {"payload": envelope(mq, each)} for each in (later, at_once)]
    assert rows[0]["payload"].pop("receipt")
    assert rows[0] == rows[1]
    assert later.info().due == at_once.info().due
    for each in (mail.options(dedup=Dedup("k", timedelta(hours=1))), mail.options(own_id="17"), mail.throttle("k", 1)):
        options = load_call(json.dumps(stored(each.s())))[0].options
        assert options.for_server == {**each.send_options.for_server, **options.receipt.options}
        assert stored(each.s())["options"].keys() & {"dedup", "own_id"}
    for each in (
        mail.debounce("k", 1),
        mail.throttle("k", 1, replace=True),
        mail.options(dedup=Dedup("k", replace=True)),
    ):
        with pytest.raises(InvalidInputError, match="in the outbox, which may send jobs in any order"):
            stored(each.s())


def test_stored_call_keeps_the_lane_derived_from_its_argument_and_the_lane_limits(mq: EchoMQ) -> None:
    @mq.job(name="sync", lane="crm", lane_by="shop", lane_limit=2, lane_rate="10/1s")
    def sync(shop: str) -> None: ...

    row = stored(sync.s("acme"))
    assert row["options"].keys() == {"id", "queue", "when", "lane", "lane_rule"}
    assert sent(mq, row).info().lane == "crm:acme"
    (lane,) = mq.inspect.lanes(mq.default_queue)
    assert (lane.name, lane.limit, lane.rate, lane.limit_from) == ("crm:acme", 2, "10/1s", "code")


def test_sending_a_stored_call_twice_is_a_duplicate_with_the_given_id(mq: EchoMQ, mail) -> None:
    job_id = mint()
    row = stored(mail.options(id=job_id).s())
    assert [(job.id, job.duplicate) for job in (sent(mq, row), sent(mq, row))] == [(job_id, False), (job_id, True)]


@pytest.mark.parametrize(("own", "stored_ms"), [(None, None), (0, HOUR_MS), (3_599, HOUR_MS), (7_200, 2 * HOUR_MS)])
def test_stored_call_extends_result_ttl_to_at_least_an_hour(mail, own: int | None, stored_ms: int | None) -> None:
    assert stored(mail.options(result_ttl=own).s())["envelope"].get("result_ttl_ms") == stored_ms


def test_stored_call_of_a_zero_ttl_or_remote_job_keeps_its_result_for_an_hour(mq: EchoMQ) -> None:
    for job in (mq.job(name="brief", result_ttl=0)(lambda: None), mq.remote("reports.make")):
        assert stored(job.s())["envelope"]["result_ttl_ms"] == HOUR_MS


@pytest.mark.parametrize("waited_hours", [0, 1, 3, 6])
def test_delay_and_expiry_count_from_when_the_call_was_stored(
    mq: EchoMQ, server: Server, mail, waited_hours: int
) -> None:
    with server.client() as client:
        before = client.now_ms() - waited_hours * HOUR_MS - 2
        job = sent(mq, stored(mail.options(expires=3 * 3_600).after(hours=2).s()), waited_hours * HOUR_MS)
        after = client.now_ms() - waited_hours * HOUR_MS + 2
    assert before <= envelope(mq, job)["expires_ms"] - 5 * HOUR_MS <= after
    if waited_hours < 2:
        assert before <= job.info().due.timestamp() * 1_000 - 2 * HOUR_MS <= after
    else:
        assert job.state() is State.PENDING


@pytest.mark.parametrize(
    "change",
    [
        {"v": 2},
        {"more": 1},
        {"envelope": {}},
        {"options": {}},
        {"options": {"queue": "a", "id": "JOB0"}},
        {"options": {"queue": "a", "id": mint(), "colour": "red"}},
        {"options": {"queue": "a", "id": mint(), "priority": 101}},
        {"options": {"queue": "a", "id": mint(), "lane": 7}},
    ],
    ids=range(8),
)
def test_load_call_rejects_unknown_versions_fields_and_invalid_options(mail, change: dict[str, Any]) -> None:
    with pytest.raises(InvalidInputError, match="cannot read the stored call"):
        load_call(json.dumps(stored(mail.s()) | change))
