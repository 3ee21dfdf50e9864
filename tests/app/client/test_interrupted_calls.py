"""A blocking call that a signal handler interrupts stores its job at most once, and leaves the app usable."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from itertools import product

import pytest

from echomq import EchoMQ, chain
from echomq.errors import DisconnectedError
from support.interruption_points import interrupted_at_each_point


@pytest.fixture
def mq(request, server, queue):
    with EchoMQ(request.getfixturevalue(request.param).url, default_queue=queue) as mq:
        yield mq


def cases():
    """Yield every combination. CI runs each kind of call and each error on a server and on a cluster."""
    in_ci = {"enqueue": TimeoutError, "delayed send": OSError, "flow": KeyboardInterrupt, "state": TimeoutError}
    for where, kind, error_class in product(["server", "cluster"], in_ci, [KeyboardInterrupt, TimeoutError, OSError]):
        is_costly = where == "cluster" or kind == "flow"
        is_repeat = is_costly and error_class is not in_ci[kind]
        yield pytest.param(where, kind, error_class, marks=pytest.mark.release if is_repeat else ())


# A blocking plan runs as a coroutine, which may be interrupted between its creation and its start.
@pytest.mark.filterwarnings("ignore:coroutine '(run_plan|_as_coroutine)' was never awaited")
@pytest.mark.slow
@pytest.mark.parametrize(("mq", "kind", "error_class"), list(cases()), indirect=["mq"])
def test_interruption_at_any_point_leaves_later_calls_right_and_no_job_doubled(mq, kind, error_class):
    keep = mq.job(name="keep")(lambda: None)
    pending, scheduled = keep.enqueue(), keep.after(hours=1).enqueue()
    call = {
        "enqueue": keep.enqueue,
        "delayed send": keep.after(hours=1).enqueue,
        "flow": lambda: chain(keep.s(), keep.s()).enqueue(),
        "state": pending.state,
    }[kind]
    counts, kinds_of_points = [], set()

    def stored():
        info = mq.queue(pending.queue).info()
        return info.pending + info.scheduled

    def prepare():
        call()  # so that the connection has loaded the call's script
        counts.append(stored())

    with ThreadPoolExecutor(1) as other_thread:
        for place, raised in interrupted_at_each_point(call, error_class, prepare):
            kinds_of_points.add(place.split(": ")[1])
            assert raised is not None, f"the exception was lost at {place}"
            assert (scheduled.state(), pending.state()) == ("scheduled", "pending"), place
            assert other_thread.submit(pending.state).exception() is None, f"the lock was kept at {place}"
            assert not mq.connection().internal_is_used_by_this_thread(), place
            assert stored() - counts[-1] in (0, 1), place
    assert kinds_of_points >= {"call", "return", "c_return", "class called"}


def test_send_to_a_stopped_server_on_a_connection_that_has_worked_raises_disconnected_error(start_server):
    server = start_server()
    with EchoMQ(server.url, patience=0) as mq:
        keep = mq.job(name="keep")(lambda: None)
        keep.enqueue(), keep.enqueue()
        server.kill9()
        for _ in range(2):
            with pytest.raises(DisconnectedError) as failure:
                keep.enqueue()
            assert failure.value.sent is False
        server.start()
        with ThreadPoolExecutor(1) as other_thread:
            assert other_thread.submit(keep.enqueue).result().state() == "pending"
