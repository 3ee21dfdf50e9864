"""The suite passes on a correct server, always cleans up, and touches only its own keys."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Any

import pytest

from echomq.conformance import Scenario, ScenarioResult, ScenarioStatus, choose, every, run
from echomq.conformance.errors import ContractBrokenError
from echomq.conformance.scenario import scenario
from echomq.conformance.scenario_queue import ScenarioQueue
from echomq.conformance.server_under_test import ServerUnderTest
from echomq.identity.errors import InvalidInputError
from echomq.protocol.call import Plan
from echomq.protocol.errors import NativeMissingError, WireError
from echomq.protocol.scripts import twins
from echomq.protocol.verbs import jobs
from echomq.wire import Wire
from support.known_keys import all_keys
from support.raw import RawClient
from support.servers import Server

pytestmark = pytest.mark.deadline(180)

VERSION = "{emq}:version"

_NAMED = """
fence mint duplicate kind order claim stale complete retry dead reap rotate pause limit schedule repeat backoff
resubscribe counts state metrics dedup rate lane_depth queue_pause drain obliterate update_data update_progress job_logs
remove_job reprocess_job lock_extend stalled events telemetry cancel unknown_state rate_consult dedup_release
extend_locks_batch stalled_group obliterate_grouped reassign lane_drain reap_group flow_add flow_fanin
flow_children_values flow_cross_queue flow_fail_parent flow_ignore_dep flow_add_bulk flow_grandchild
flow_grandchild_fail pool_enqueue pool_order native_lock_field native_lock_refuses reschedule delay promote_ghost
promote_bounded release holder_after_lapse fire_once fire_server_clock wake_swept outbox_by_value flow_readd
receipt_after_completion audit
"""


def failed(results: list[ScenarioResult]) -> dict[str, str]:
    return {result.name: result.seen for result in results if result.status is ScenarioStatus.FAIL}


def act(do: Callable[[ScenarioQueue], None], name: str = "odd", *, strays: bool = False) -> Scenario:
    return Scenario(name, "A sentence.", do, strays)


def test_every_scenario_passes_and_deletes_its_keys_before_the_next(server: Server, target: ServerUnderTest) -> None:
    results: list[ScenarioResult] = []
    with server.client() as client:
        for result in run(target, every()):
            assert left(client) == set(), result.name
            results.append(result)
    assert failed(results) == {}
    skipped = {result.name for result in results if result.status is ScenarioStatus.SKIP}
    lacks = set() if target.has_command("HPEXPIRE") else {"native_lock_field", "native_lock_refuses"}
    assert skipped == lacks | (set() if target.has_command("EMQ.SCHEDULE") else {"wires_agree"})


@pytest.mark.slow
@pytest.mark.parametrize("wire", [6, "auto"])
def test_every_scenario_passes_on_wire_6(start_server: Callable[..., Server], wire: Wire) -> None:
    server = start_server(module=True)
    with ServerUnderTest(server.url, wire=wire) as target:
        assert target.wire == 6
        results = list(run(target, every()))
        stats = str(target.conn.execute("INFO", "commandstats"))
    assert failed(results) == {}
    assert all(f"cmdstat_{script.native.lower()}:" in stats for script in twins())


def test_all_required_scenario_names_exist_and_are_unique() -> None:
    names = [each.name for each in every()]
    assert set(_NAMED.split()) - set(names) == set()
    assert len(names) == len(set(names))


def test_each_scenario_contract_is_a_one_line_sentence() -> None:
    contracts = {each.name: each.contract for each in every()}
    assert {n: c for n, c in contracts.items() if not c.endswith(".") or "\n" in c or len(c) > 120} == {}


@pytest.mark.slow
def test_run_deletes_its_keys_and_leaves_other_keys_untouched(server: Server) -> None:
    with server.client() as client:
        theirs = {"emq:{other}:meta": "hash", "mine": "string"}
        client.execute("HSET", "emq:{other}:meta", "concurrency", "3")
        client.execute("SET", "mine", "untouched")
        before = [client.execute("DUMP", key) for key in theirs]
        client.execute("CONFIG", "RESETSTAT")
        with ServerUnderTest(server.url) as target:
            list(run(target, every()))
        assert [client.execute("DUMP", key) for key in theirs] == before
        assert set(all_keys(client)) == {VERSION, *theirs}
        stats = client.execute("INFO", "commandstats").decode()
        assert "cmdstat_flush" not in stats
        assert "cmdstat_keys:" not in stats
        assert "cmdstat_config|set" not in stats
        client.execute("DEL", "mine")


@pytest.mark.slow
def test_two_runs_at_once_do_not_interfere(server: Server) -> None:
    ends: list[dict[str, str]] = []

    def go() -> None:
        with ServerUnderTest(server.url) as target:
            ends.append(failed(list(run(target, every()))))

    runs = [threading.Thread(target=go) for _ in range(2)]
    for each in runs:
        each.start()
    for each in runs:
        each.join()
    assert ends == [{}, {}]


@pytest.mark.slow
def test_scenarios_pass_three_times_in_a_row(target: ServerUnderTest) -> None:
    for _ in range(3):
        assert failed(list(run(target, choose(["claim", "stale", "fire_once", "resubscribe", "backoff"])))) == {}


def left(client: RawClient) -> set[str]:
    return {key for key in all_keys(client) if not key.startswith("{emq}:")}


@pytest.mark.parametrize(
    ("error", "seen"),
    [
        (ContractBrokenError("it was blue"), "it was blue"),
        (InvalidInputError("no"), "InvalidInputError: no"),
        (KeyError("state"), "could not parse the server's reply: KeyError: 'state'"),
    ],
)
def test_scenario_that_raises_fails_and_its_keys_are_deleted(
    server: Server, target: ServerUnderTest, error: Exception, seen: str
) -> None:
    def break_down(scene: ScenarioQueue) -> None:
        scene.jobs(3)
        scene.neighbour().active_job()
        scene.raw("SET", scene.keys.base + "nobody:knows", "1")
        raise error

    (result,) = run(target, [act(break_down)])
    assert (result.status, result.seen) == (ScenarioStatus.FAIL, seen)
    with server.client() as client:
        assert left(client) == set()


def test_interrupted_run_leaves_no_keys(server: Server, target: ServerUnderTest) -> None:
    def interrupted(scene: ScenarioQueue) -> None:
        scene.jobs(3)
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        list(run(target, [act(interrupted)]))
    with server.client() as client:
        assert left(client) == set()


def test_closing_the_run_generator_early_leaves_no_keys(server: Server, target: ServerUnderTest) -> None:
    def stray(scene: ScenarioQueue) -> None:
        scene.raw("SET", scene.keys.base + "nobody:knows", "1")

    running = run(target, [act(stray, strays=True), *every()])
    next(running)
    running.close()
    with server.client() as client:
        assert left(client) == set()


def test_run_raises_wire_error_when_the_server_dies(start_server: Callable[..., Server]) -> None:
    server = start_server()
    with ServerUnderTest(server.url, patience=0) as target:

        def die(scene: ScenarioQueue) -> None:
            server.kill9()
            scene.job()

        with pytest.raises(WireError):
            list(run(target, [act(die), *every()]))


def test_scenario_with_an_endless_plan_fails_on_timeout(
    target: ServerUnderTest, monkeypatch: pytest.MonkeyPatch
) -> None:
    def endless(scene: ScenarioQueue) -> Plan[None]:
        while True:
            yield jobs.pending_size(scene.queue)

    monkeypatch.setattr("echomq.conformance.scenario_queue.PLAN_S", 0.1)
    (result,) = run(target, [act(lambda scene: scene.run(endless(scene)))])
    assert (result.status, result.seen) == (ScenarioStatus.FAIL, "pending_size was still making calls after 0.1 s")


def test_scenario_that_breaks_a_queue_invariant_fails(target: ServerUnderTest) -> None:
    def breaking(change: Callable[[ScenarioQueue], Any]) -> ScenarioResult:
        (result,) = run(target, [act(lambda scene: change(scene))])
        return result

    def ghost(scene: ScenarioQueue) -> None:
        scene.raw("ZADD", scene.keys.dead, 0, scene.mint())

    def twice(scene: ScenarioQueue) -> None:
        scene.raw("ZADD", scene.keys.dead, 0, scene.job())

    def wrong_state(scene: ScenarioQueue) -> None:
        scene.raw("HSET", scene.row_key(scene.job()), "state", "active")

    def stray(scene: ScenarioQueue) -> None:
        scene.raw("DEL", scene.keys.pending) if scene.job() else None

    def slot(scene: ScenarioQueue) -> None:
        scene.raw("HSET", scene.keys.gactive, scene.lane("a"), "1")

    def ring(scene: ScenarioQueue) -> None:
        scene.raw("RPUSH", scene.keys.ring, scene.active_job(group=scene.lane("a")).group or "")

    def off_ring(scene: ScenarioQueue) -> None:
        scene.jobs(2, group=scene.lane("a"))
        scene.raw("DEL", scene.keys.ring)

    def flat(scene: ScenarioQueue) -> None:
        scene.raw("HSET", scene.row_key(scene.job()), "group", scene.lane("a"))

    def tokens(scene: ScenarioQueue) -> None:
        scene.raw("LPUSH", scene.keys.wake, *(["1"] * 65))

    wanted = {
        ghost: "has no row",
        twice: "in 2 sets",
        wrong_state: "the state in its row is b'active'",
        stray: "is not in any set",
        slot: "gactive",
        ring: "is on the ring but cannot be served",
        off_ring: "can be served but is not on the ring",
        flat: "is in the pending set for jobs without a lane",
        tokens: "65 tokens",
    }
    for change, words in wanted.items():
        result = breaking(change)
        assert result.status is ScenarioStatus.FAIL
        assert words in result.seen, change.__name__


def test_scenario_fails_if_a_call_expected_to_be_refused_writes_a_key(
    target: ServerUnderTest, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refused_and_wrote(scene: ScenarioQueue) -> None:
        job = scene.active_job()
        outcome = scene.outcome

        def writing(call: Any) -> Any:
            scene.raw("HSET", scene.row_key(job.id), "colour", "blue")
            return outcome(call)

        monkeypatch.setattr(scene, "outcome", writing)
        scene.expect_refused(jobs.complete(scene.queue, job.id, 2), "EMQSTALE complete token mismatch")

    (result,) = run(target, [act(refused_and_wrote)])
    assert "must not write anything, but changed job:JOB" in result.seen


def test_scenario_needing_a_missing_server_command_is_skipped_with_a_reason(
    target: ServerUnderTest, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ServerUnderTest, "has_command", lambda *_: False)
    results = list(run(target, choose(["native_lock_field", "claim", "native_lock_refuses"])))
    reason = "this server does not support hash-field TTL (HPEXPIRE)"
    assert [(result.status, result.seen) for result in results] == [
        (ScenarioStatus.OK, ""),
        (ScenarioStatus.SKIP, reason),
        (ScenarioStatus.SKIP, reason),
    ]


def test_unknown_scenario_name_error_suggests_similar_names() -> None:
    with pytest.raises(InvalidInputError, match=r"no scenario is named 'flow_fan_in'; nearest: flow_fanin"):
        choose(["claim", "flow_fan_in"])
    with pytest.raises(
        InvalidInputError, match=r"no scenario is named 'xyzzy'; there are \d+ scenarios, such as claim"
    ):
        choose(["xyzzy"])


def test_duplicate_scenario_name_is_rejected() -> None:
    every()
    with pytest.raises(InvalidInputError, match="two scenarios named 'claim'"):
        scenario("claim", "Again.")(lambda _desk: None)


def test_wire_6_is_refused_where_the_server_has_no_module(start_server: Callable[..., Server]) -> None:
    with pytest.raises(NativeMissingError, match=r"no native commands.*echomq module path.*wire=4"):
        ServerUnderTest(start_server(module=False).url, wire=6)
