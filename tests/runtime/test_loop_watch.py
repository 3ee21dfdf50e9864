"""A loop is broken after 30 seconds of nothing but foreign errors."""

from __future__ import annotations

import pytest

from echomq.protocol.errors import ConnectError, DisconnectedError, ServerError
from echomq.runtime import loop_watch
from echomq.runtime.loop_watch import LoopWatch
from echomq.wire.foreign_errors import UnexpectedConnectError

FOREIGN = TypeError("a patched function")


def caused(error: Exception, cause: Exception) -> Exception:
    error.__cause__ = cause
    return error


def not_sent(connect_error: Exception) -> Exception:
    return caused(DisconnectedError("not sent", sent=False), connect_error)


@pytest.fixture
def reports_after(monkeypatch):
    """Returns the errors that are reported after failures, each given as (time, error, how many in a row)."""

    def reports_after(*failures):
        reported = []
        watch = LoopWatch("the loop", lambda _, error: reported.append(error))
        for now, error, in_a_row in failures:
            monkeypatch.setattr(loop_watch, "monotonic", lambda now=now: now)
            watch.note_failure(error, in_a_row)
        return reported

    return reports_after


@pytest.mark.parametrize("error", [FOREIGN, not_sent(caused(UnexpectedConnectError("cannot connect"), FOREIGN))])
def test_foreign_errors_are_reported_after_30_seconds(reports_after, error):
    assert reports_after((0, error, 1), (29.9, error, 2)) == []
    assert reports_after((0, error, 1), (29.9, error, 2), (30, error, 3)) == [FOREIGN]


@pytest.mark.parametrize(
    "error",
    [
        ServerError("out of memory", reply="OOM"),
        OSError("too many open files"),
        not_sent(caused(ConnectError("the password function raised"), FOREIGN)),
        not_sent(caused(UnexpectedConnectError("cannot connect"), OSError("no such file"))),
    ],
)
def test_errors_of_the_server_the_network_or_a_file_restart_the_count(reports_after, error):
    assert reports_after((0, error, 1), (600, error, 2)) == []
    failures = [(0, FOREIGN, 1), (20, error, 2), (40, FOREIGN, 3), (69, FOREIGN, 4)]
    assert reports_after(*failures) == []
    assert reports_after(*failures, (70, FOREIGN, 5)) == [FOREIGN]


def test_a_success_restarts_the_count(reports_after):
    assert reports_after((0, FOREIGN, 1), (20, FOREIGN, 2), (40, FOREIGN, 1), (60, FOREIGN, 2)) == []
