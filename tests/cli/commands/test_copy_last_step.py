"""`echomq copy` when the removal of its markers fails. `test_copy.py` has the command's other tests."""

from __future__ import annotations

import re
import shlex

import pytest

from echomq.protocol.verbs import copying
from support.proxy import Proxy


@pytest.fixture
def destination(start_server):
    with Proxy(start_server()) as proxy:
        yield proxy


@pytest.fixture
def faults(monkeypatch):
    """A list of functions. The next one is called before each try to remove a marker."""
    waiting, mark_complete = [], copying.mark_complete

    def after_a_fault(queue):
        if waiting:
            waiting.pop(0)()
        return mark_complete(queue)

    monkeypatch.setattr(copying, "mark_complete", after_a_fault)
    return waiting


@pytest.fixture(autouse=True)
def no_pings(monkeypatch):
    """Keep a ping from using up the lost reply after this process has stalled."""
    monkeypatch.setattr("echomq.wire.connectors.blocking_connection.IDLE_S", 3_600)


def test_last_step_is_repeated_after_a_lost_reply(run_cli, shop, destination, faults):
    shop.put()
    faults.append(destination.lose_next_reply)
    result = run_cli("copy", "--to", destination.url)
    assert (result.code, faults, "incomplete" in result.err) == (0, [], False)
    with destination.server.client() as raw:
        assert not raw.execute("EXISTS", shop.keys.copying)


@pytest.mark.parametrize("fault", ["refusal", "interrupt"])
def test_failed_last_step_advises_deleting_the_markers_instead_of_restart(run_cli, shop, destination, faults, fault):
    def fail():
        if fault == "interrupt":
            raise KeyboardInterrupt
        raw.execute("ACL", "SETUSER", "default", "-unlink")

    job = shop.put()
    faults.append(fail)
    with destination.server.client() as raw:
        result = run_cli("copy", "--to", destination.url)
        assert (result.code, "--restart" in result.err) == (130 if fault == "interrupt" else 1, False)
        raw.execute("ACL", "SETUSER", "default", "+unlink")
        assert raw.execute(*shlex.split(re.search(r"DEL\s+[^,]+", result.err)[0])) == 1
        assert raw.execute("EXISTS", shop.keys.job(job))
    assert run_cli("audit", shop.queue, "--url", destination.url).code == 0
