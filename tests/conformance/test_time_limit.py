"""No scenario can hang a run, and a failed cleanup is reported as a failure."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Iterator

import pytest

from conformance.breaks import Break, damage
from echomq.conformance import Scenario, ScenarioStatus, choose, run
from echomq.conformance.scenario_queue import ScenarioQueue
from echomq.conformance.server_under_test import ServerUnderTest
from echomq.protocol.errors import ServerError
from support.known_keys import all_keys
from support.raw import RawClient, ReplyError
from support.servers import Server, wait_until

StartServer = Callable[..., Server]


def act(do: Callable[[ScenarioQueue], object], name: str = "odd") -> Scenario:
    return Scenario(name, "A sentence.", lambda scene: do(scene) and None, strays=True)


def hurried_then_fine(do: Callable[[ScenarioQueue], object]) -> Iterator[Scenario]:
    """A scenario that has 0.3 s, and a harmless one that has the usual time."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("echomq.conformance.suite.SCENARIO_S", 0.3)
        yield act(do)
    yield act(lambda scene: scene.raw("PING"), "fine")


def ours(client: RawClient) -> set[str]:
    return {key for key in all_keys(client) if key.startswith("emq:")}


@pytest.mark.parametrize("name", ["parked_wakes", "parked_beats"])
def test_parked_consumer_scenario_times_out_when_claims_are_refused(
    server: Server, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    damage(monkeypatch, Break("", ("claim",), r"\A(#![^\n]*\n)", "#!lua\nerror('no')\n", set()))
    monkeypatch.setattr("echomq.conformance.scenarios.client_promises.WAIT_S", 0.5)
    # The short wait is not for the consumer's start and stop.
    monkeypatch.setattr("echomq.conformance.scenarios.client_promises._await_with_timeout", lambda _, work: work)
    with ServerUnderTest(server.url, wire=4) as target:
        (result,) = run(target, choose([name]))
    assert (result.status, result.seen) == (
        ScenarioStatus.FAIL,
        "timed out after 0.5 s waiting for the consumer to become idle",
    )


def _calls_for_ever(scene: ScenarioQueue) -> None:
    while True:
        scene.raw("SET", scene.key("de:k"), "1")


def _loops_for_ever(scene: ScenarioQueue) -> None:
    scene.target.run_async(asyncio.Event().wait())


@pytest.mark.table
@pytest.mark.parametrize("endless", [_calls_for_ever, _loops_for_ever])
def test_scenario_over_its_time_limit_fails_and_is_stopped(
    server: Server, target: ServerUnderTest, endless: Callable[[ScenarioQueue], None]
) -> None:
    threads = set(threading.enumerate())
    first, second = run(target, hurried_then_fine(endless))
    assert (first.status, first.seen) == (ScenarioStatus.FAIL, "the scenario did not finish within 0.3 s")
    assert (second.name, second.status) == ("fine", ScenarioStatus.OK)
    wait_until(lambda: set(threading.enumerate()) <= threads, what="the end of the scenarios' threads")
    with server.client() as client:
        assert ours(client) == set()


def test_a_scenario_that_ignores_its_time_limit_is_abandoned(
    target: ServerUnderTest, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("echomq.conformance.time_limit.GRACE_S", 0.1)
    deaf = threading.Event()
    try:
        first, second = run(target, hurried_then_fine(lambda _: deaf.wait()))
    finally:
        deaf.set()
    assert (first.status, first.seen) == (ScenarioStatus.FAIL, "the scenario did not finish within 0.3 s")
    assert second.status is ScenarioStatus.OK


def user(server: Server, *rights: str) -> str:
    """The URL of a user who has these rights."""
    with server.client() as client:
        client.execute("ACL", "SETUSER", "mail", "on", "nopass", *rights)
    return f"unix://mail:any@{server.socket_path}"


def test_failed_key_cleanup_is_reported_without_hiding_results_or_ending_the_run(start_server: StartServer) -> None:
    server = start_server()
    url = user(server, "~*", "&*", "+@all")

    def without_the_right(scene: ScenarioQueue) -> None:
        scene.raw("SET", scene.key("de:k"), "1")
        user(server, "-unlink")

    with ServerUnderTest(url) as target:
        results = list(run(target, [act(without_the_right), act(lambda scene: scene.expect("it", 1, 2), "wrong")]))
    with server.client() as client:
        for key in ours(client):
            client.execute("DEL", key)
    denied = "could not delete the test keys: "
    assert [(result.name, result.status) for result in results] == [
        ("odd", ScenarioStatus.FAIL),
        ("wrong", ScenarioStatus.FAIL),
        ("cleaning", ScenarioStatus.FAIL),
    ]
    assert results[0].seen.startswith(denied)
    assert results[1].seen.startswith(f"it: expected 2, got 1; {denied}")
    assert results[2].seen.startswith(denied)
    assert "'unlink'" in results[2].seen


def test_scenario_denied_by_acl_is_skipped_with_a_reason(start_server: StartServer) -> None:
    server = start_server()
    with ServerUnderTest(user(server, "~*", "&*", "+@all", "-hgetall")) as target:
        asking = [act(lambda scene: scene.hash(scene.keys.gactive)), act(lambda scene: scene.raw("PING"))]
        results = list(run(target, asking))
    assert [result.status for result in results] == [ScenarioStatus.SKIP, ScenarioStatus.OK]
    assert "this user lacks a required permission (NOPERM" in results[0].seen


def test_keys_of_several_queues_are_deleted_queue_by_queue(server: Server, target: ServerUnderTest) -> None:
    names = ["emq:{a}:wake", "emq:{b}:wake", "{emq}:node:none"]
    with server.client() as client:
        for name in names:
            client.execute("LPUSH", name, "1")
        client.execute("CONFIG", "RESETSTAT")
        target.delete(names)
        assert b"cmdstat_unlink:calls=3," in client.execute("INFO", "commandstats")
        assert client.execute("EXISTS", *names) == 0
        with pytest.raises((ReplyError, ServerError)):
            target.conn.execute("UNLINK")
