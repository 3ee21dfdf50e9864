"""Random commands, sound and hostile, leave a live server up and sound (`make storm` sends a million)."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from support.fuzzing.storm import Storm, StormError, run
from support.servers import Kind, Server

COMMANDS = 20_000


@pytest.mark.slow
@pytest.mark.deadline(120)
def test_server_stays_up_and_consistent_under_random_commands(kind: Kind, start_server: Callable[..., Server]) -> None:
    with Storm(start_server(kind, module=True), seed=1) as storm:
        run(storm, COMMANDS)
    assert storm.counts.sent >= COMMANDS
    assert storm.counts.native > COMMANDS / 2
    assert storm.counts.checks >= 2
    assert {"EMQSTALE", "EMQSTATE", "EMQKIND", "ERR", "WRONGTYPE"} <= set(storm.counts.refused)


def test_storm_reports_a_broken_invariant_and_a_crashed_server(kind: Kind, start_server: Callable[..., Server]) -> None:
    server = start_server(kind, module=True)
    with Storm(server, seed=1) as storm:
        storm.valid_calls(500)
        with server.client() as client:
            client.execute("ZADD", "emq:{q}:pending", 0, "JOB0NgWEfAEJfz")
            with pytest.raises(StormError, match="not sound:\nq: JOB0NgWEfAEJfz is in pending but has no row"):
                storm.check()
            client.execute("FLUSHALL")
        server.kill9()
        with pytest.raises(StormError, match=r"(?s)the server is gone: .*\nthe last round trip: \[\("):
            storm.garbage(1_000)
