"""A job whose send is a duplicate of that job itself gets a warning."""

import pytest

from echomq import Dedup, current_job, flow
from support.apps import burst

WAYS = {
    "enqueue": lambda mq, call, other: call.enqueue(),
    "enqueue_many": lambda mq, call, other: mq.enqueue_many([other, call]),
    "flow": lambda mq, call, other: flow(call, [other]).enqueue(),
}


@pytest.fixture(autouse=True)
def _nobody_was_warned(monkeypatch):
    monkeypatch.setattr("echomq.app.client.successor_warning._warned", set())


def warnings(caplog):
    return [message for message in caplog.messages if "the running job that sent it" in message]


@pytest.mark.table
@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("option", ["own_id", "dedup"])
def test_job_that_sends_its_successor_under_its_own_id_or_key_is_warned_once(mq, caplog, option, way):
    other = mq.job(name="other")(lambda: None)

    @mq.job(name="refresh")
    def refresh(key: str) -> None:
        WAYS[way](mq, refresh.options(**{option: key}).s(key), other.s())

    for key in ("object-17", "object-18"):
        refresh.options(**{option: key}).enqueue(key)
    burst(mq, concurrency=1)
    (warning,) = warnings(caplog)
    assert all(words in warning for words in ("'refresh'", "Snooze", "Dedup(key, replace=True)"))


def test_duplicate_of_another_job_and_a_successor_that_replaces_get_no_warning(mq, caplog):
    @mq.job(name="refresh")
    async def refresh() -> None:
        assert (await refresh.options(own_id="waiting").aenqueue()).duplicate
        successor = await refresh.options(dedup=Dedup("key", replace=True)).after(hours=1).aenqueue()
        assert successor.id != current_job().id

    refresh.options(own_id="waiting").after(hours=1).enqueue()
    job = refresh.options(dedup=Dedup("key", replace=True)).enqueue()
    burst(mq)
    assert (job.state(), warnings(caplog)) == ("completed", [])
