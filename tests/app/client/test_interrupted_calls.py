"""A blocking call that a signal handler interrupts stores its job at most once, and leaves the app usable."""

from __future__ import annotations

import gc
from concurrent.futures import ThreadPoolExecutor
from itertools import count

import pytest

from echomq import EchoMQ
from echomq.errors import DisconnectedError
from support.interruption_points import Interruption


@pytest.fixture
def no_finalizers():
    """Python drops an exception that is raised in a finalizer."""
    gc.disable()
    yield
    gc.enable()


@pytest.mark.slow
@pytest.mark.parametrize("error_class", [KeyboardInterrupt, TimeoutError])
@pytest.mark.parametrize("kind", ["enqueue", "delayed send", "state"])
def test_interruption_at_any_point_leaves_later_calls_right_and_no_job_doubled(mq, kind, error_class, no_finalizers):
    keep = mq.job(name="keep")(lambda: None)
    pending, scheduled = keep.enqueue(), keep.after(hours=1).enqueue()
    call = {"enqueue": keep.enqueue, "delayed send": keep.after(hours=1).enqueue, "state": pending.state}[kind]
    queue, places = mq.queue(pending.queue), []

    def stored():
        info = queue.info()
        return info.pending + info.scheduled

    with ThreadPoolExecutor(1) as other_thread:
        for number in count():
            call()  # so that each round starts on a connection that has done the same call
            before, interruption = stored(), Interruption(error_class(), number)
            raised = interruption.run(call)
            if (place := interruption.place) is None:
                assert raised is None
                break
            places.append(place)
            assert raised is not None, f"the exception was lost at {place}"
            assert (scheduled.state(), pending.state()) == ("scheduled", "pending"), place
            assert other_thread.submit(pending.state).exception() is None, f"the lock was kept at {place}"
            assert not mq.connection().internal_is_used_by_this_thread(), place
            assert stored() - before in (0, 1), place
    assert {place.split(": ")[1] for place in places} >= {"call", "return", "c_return", "class called"}
    assert any(place.startswith("BlockingConnection.") for place in places)
