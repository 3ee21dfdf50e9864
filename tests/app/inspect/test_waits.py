"""Jobs are found, counted and acted on by what they wait for."""

from __future__ import annotations

import gc

import pytest

from echomq import EchoMQ, InvalidInputError, Signal, WaitInfo
from echomq.app.payload.memo_values import defined_signal
from support.waiting_shop import NAME, SETTLED, orders


@pytest.fixture
def mq(server, queue):
    with EchoMQ(server.url, default_queue=queue) as mq:
        yield mq


def test_jobs_can_be_filtered_by_the_kind_or_name_of_their_wait(mq):
    unpaid, nap, long_nap, packing, _ = orders(mq, "signal", "nap:1", "nap:17", "gather", "retry")

    def found(**what):
        return {job.id for job in mq.inspect.jobs(**what)}

    assert found(text="SETTLED") == found(waits_for=SETTLED) == found(waits_for="signal") == {unpaid.id}
    assert found(waits_for="sleep") == {nap.id, long_nap.id}
    assert found(waits_for="sleep:nap:1") == {nap.id}
    assert found(waits_for="gather:ship", state="scheduled") == {packing.id}
    assert not found(waits_for="signal", state="retrying")
    assert mq.inspect.jobs(waits_for="signal", state="retrying").promote() == 0
    assert mq.inspect.jobs(waits_for="sleep:nap:1").promote() == 1
    assert mq.inspect.jobs(waits_for=SETTLED).cancel() == 1
    assert [mq.inspect.jobs(waits_for=kind).count() for kind in ("signal", "sleep", "gather")] == [0, 1, 1]


@pytest.mark.parametrize("action", ["remove", "cancel", "promote"])
def test_bulk_action_with_text_filter_skips_jobs_matching_only_by_wait_name(mq, caplog, action):
    unpaid, sleeper = orders(mq, "signal", "settled")  # the sleeper has the text in its argument too
    search = mq.inspect.jobs(state="scheduled", text="settled")
    assert search.count() == 2
    assert getattr(search, action)() == 1
    assert (unpaid.info().waits_for, sleeper.info().waits_for) == (f"signal:{NAME}", None)
    assert "Skipping 1 job where the text matches only the name of a wait" in caplog.text
    assert "use waits_for=" in caplog.text

    caplog.clear()
    assert getattr(mq.inspect.jobs(text="settled", waits_for="signal"), action)() == 1
    assert (unpaid.info().waits_for, caplog.text) == (None, "")


@pytest.mark.parametrize("given", ["", " ", "paid", "signal:", ":paid", "step:bill", 17])
def test_malformed_waits_for_is_refused_with_the_expected_format(mq, given):
    with pytest.raises(
        InvalidInputError, match="must be signal, sleep or gather, optionally with a name as in signal:paid"
    ):
        mq.inspect.jobs(waits_for=given)


def test_waits_are_counted_up_to_the_scan_limit(mq, queue):
    assert mq.inspect.waits() == []
    orders(mq, "signal", "nap", "signal", "retry")
    assert mq.inspect.waits() == [
        WaitInfo(queue, "order", f"signal:{NAME}", 2, at_least=False),
        WaitInfo(queue, "order", "sleep:nap", 1, at_least=False),
    ]
    assert mq.inspect.waits(queue, scan=1) == [WaitInfo(queue, "order", "sleep:nap", 1, at_least=True)]


def test_signal_lookup_by_name_returns_none_while_the_name_has_two_types():
    first, equal = Signal("only here", int), Signal("only here", int)
    del first
    assert defined_signal("only here") is equal
    other = Signal("only here", str)
    assert defined_signal("only here") is None
    del equal
    gc.collect()
    assert defined_signal("only here") is other
