"""`make chaos` runs, and its count notices every kind of fault."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

import echomq
from echomq.identity.minter import mint
from echomq.protocol.keys import keys
from echomq.protocol.verbs import admin, jobs
from support.chaos import count, leftovers
from support.chaos.journal import Event, Journal
from support.chaos.processes import AppProcess
from support.deployments.nodes import Deployment, process_group
from support.servers import wait_until
from support.subprocesses import SOURCE


def event(what: str, job_id: str = "", at: float = 10, **facts: object) -> Event:
    return {"what": what, "id": job_id, "at": at, "attempt": 1, "job": "plain"} | facts


def lease(claimed_ms: int, until_ms: int, shop: str = "acme") -> Event:
    return event("leased", shop=shop, claimed_ms=claimed_ms, until_ms=until_ms)


def claimed_run(job_id: str, claimed: float, started: float = 50, token: int = 1, **facts: object) -> list[Event]:
    claim = event("claimed", job_id, token=token, claimed_ms=claimed * 1_000)
    return [claim, event("started", job_id, started, token=token, **facts)]


def listened(heard: str, result: str | None, job_id: str = "tale", restarts: int = 0) -> Event:
    """Each letter is an item."""
    return event("listened", job_id, heard=[*heard], result=result and [*result], restarts=restarts, first_at=9)


SOUND = [
    event("confirmed", ids=["twice", "doomed"]),
    *[event("started", "twice", send="a/1", due=10), event("done", "twice")] * 2,
    event("refused", send="a", sent=True),
    event("started", "doomed", job="doomed"),
    event("failed", "doomed"),
    event("started", "doomed", 10 + count.BACKOFF_S, job="doomed", attempt=2),
    *[event("started", f"tick{slot}", period=2, due=slot) for slot in (2, 4, 4)],
    *[event("started", shop=shop, claimed_ms=ms) for shop in "ab" for ms in (0, 0, 0, 0, 500, 500, 500, 500)],
    *[lease(100, 200), lease(0, 100), lease(0, 200), lease(0, 200, "zeta")],
    *[event("step ran", "order", name="bill", claim=claim) for claim in (1, 2)],
    *[event("step recorded", "order", name="bill", claim=claim, value=7) for claim in (3, 2)],
    event("step ran", "order", name="bill", claim=1),  # a frozen holder that has lost its lease
    event("received", "order", name="paid", value=None, patient=False),
    event("woke", "order", due=10),
    event("rows", "load", rows=list(range(count.ROWS))),
    *[event("started", "part", child="b/1")] * 2,
    event("started", "caller", send="c", then=["c/done", "c/failed"]),
    *[event("failed", "caller", 9), event("done", "caller", 11), event("done", "caller", 20)],
    *[event("started", "sorry", send="c/failed", after=["c"], end="failed", delay=1), event("done", "sorry")],
    *[event("started", "thanks", 12, send="c/done", after=["c"], delay=1), event("done", "thanks", 12)],
    *[event("confirmed", at=1, ids=["e2", "e4"]), event("done", "e2", 5), event("done", "e4", 50)],
    *claimed_run("e2", 2, account="a"),
    *claimed_run("e2", 4, token=2, account="a"),
    *claimed_run("e4", 6, account="a"),
    *claimed_run("e2", 7, account="a"),  # a send that was repeated after its job had ended
    *[*claimed_run("e1", 8, account="a"), event("confirmed", at=7, ids=["e1"]), event("done", "e1", 50)],  # a late one
    *claimed_run("e0", 9, account="a"),  # an unconfirmed one
    *claimed_run("e5", 3, account="b"),
    *claimed_run("slow start", 14.9, 16, closes=5),
    *claimed_run("early claim", 16, 18, closes=5),
    *claimed_run("frozen", 16, 26, closes=5),
    *[event("started", "tale", items=[*items]) for items in ("abc", "xyz")],
    *[event("started", "same", items=[*"abc"])] * 2,
    *[event("started", "undone", items=[*items]) for items in ("abc", "xyz")],
    *[event("done", job_id, 8) for job_id in ("tale", "undone", "undone")],
    *[listened("xyz", "xyz", restarts=1), listened("ab", None, "same"), listened("abc", "xyz", "undone")],
    event("called", language="en", languages=["en"]),
    *[event("started", fate, send=fate, fate=fate, batched=True) for fate in ("works", "raises", "crashes")],
    event("answered", "works", answer="<works>"),
    event("answered", "raises", answer="RuntimeError: <raises>"),
    event("answered", "crashes", answer="stalled"),
    event("healed"),
]


@pytest.mark.table
@pytest.mark.parametrize(
    ("kind", "more", "dead"),
    [
        (None, [], {}),
        ("lost", [event("confirmed", ids=["x"])], {}),
        ("lost", [event("confirmed", ids=["x"]), event("started", "x")], {}),
        ("lost", [event("started", "x", then=["x/done"]), event("started", "y", send="x/done")], {}),
        ("another job's id", [event("confirmed", send="b", ids=["twice"])], {}),
        (None, [event("confirmed", send="a", ids=["twice"])], {}),
        ("early", [event("started", "x", due=10.01)], {}),
        ("early", [event("started", "x", 11.99, after=["a/1", "c"], delay=1)], {}),
        ("early", [event("started", "x", after=["a/1", "never done"])], {}),
        ("early", [event("failed", "x"), event("started", "x", 10.5, attempt=2)], {}),
        ("fired twice", [event("started", "x", period=2, due=4)], {}),
        ("never fired", [event("started", "x", period=2, due=8)], {}),
        ("harmless but dead", [event("confirmed", ids=["x"])], {"x": "stalled"}),
        (None, [event("confirmed", ids=["x"])], {"x": "child doomed failed: no attempt works"}),
        ("harmless but dead", [], {"x": "child twice failed: stalled"}),
        ("two jobs of one send", [event("started", "x", send="a/1")], {}),
        ("ran though not sent", [event("refused", send="a", sent=False)], {}),
        ("over a lane's limit", [lease(199, 300)], {}),
        ("over a lane's rate", [event("started", shop="a", claimed_ms=999)], {}),
        ("out of order", claimed_run("e3", 1.5, account="a"), {}),
        ("out of order", claimed_run("e3", 3, account="a"), {}),
        ("outside its hours", claimed_run("x", 15.1, 17.9, closes=5), {}),
        ("outside its hours", claimed_run("x", 20.1, 20.2, closes=0), {}),
        ("recorded, but ran again", [event("step ran", "order", name="bill", claim=3)], {}),
        ("two values of one step", [event("step recorded", "order", name="bill", claim=4, value=8)], {}),
        ("short sleep", [event("woke", "x", due=10.01)], {}),
        ("missed signal", [event("signalled", "order")], {}),
        ("missed signal", [event("received", "x", name="paid", value=None, patient=True)], {}),
        ("lost row", [event("rows", "x", rows=list(range(1, count.ROWS)))], {}),
        ("doubled child", [event("started", "x", child="b/1")], {}),
        *(
            ("item lost, doubled or out of order", [listened(heard, result)], {})
            for heard, result in [*((each, "xyz") for each in ("xy", "xyyz", "xzy", "ayz", "abc")), ("xz", "xz")]
        ),
        ("item lost, doubled or out of order", [listened("ac", None)], {}),
        ("needless restart", [listened("abc", "abc", "same", restarts=1)], {}),
        ("another's result", [event("answered", "works", answer="<raises>")], {}),
        ("another's result", [event("answered", "never called", answer="<works>")], {}),
        (None, [event("called", language="en", languages=["en"] * count.BATCH_SIZE)], {}),
        ("call above its size", [event("called", language="en", languages=["en"] * (count.BATCH_SIZE + 1))], {}),
        ("mixed call", [event("called", language="en", languages=["en", "fr"])], {}),
        *((kind, [event(kind, text="x")], {}) for kind in ("wrong result", "crashed", "stuck", "audit")),
    ],
)
def test_fault_counter_detects_each_kind_of_fault(
    kind: str | None, more: list[Event], dead: dict[str, str], tmp_path: Path
) -> None:
    found = count.faults(SOUND + more, {"doomed": "no attempt works"} | dead)
    assert {name: len(cases) for name, cases in found.items() if cases} == ({kind: 1} if kind else {})
    assert count.report(found, tmp_path / "faults.json") == (1 if kind else 0)


def test_parent_may_die_of_a_taken_id_only_in_a_run_with_collisions() -> None:
    events, dead = [event("confirmed", ids=["parent", "child"])], {"parent": "child x failed: another job took its id"}
    assert not any(count.faults(events, dead, ids_collide=True).values())
    assert {kind for kind, cases in count.faults(events, dead).items() if cases} == {"lost", "harmless but dead"}


def test_untried_features_are_reported_only_for_runs_of_a_minute_or_more() -> None:
    tried = [event("claimed ahead", jobs=1, ordered=1), event("done", "same"), event("called", languages=["en", "en"])]
    runs = [(SOUND, 59), (SOUND, 60), (SOUND + tried, 60)]
    assert [sum(map(len, count.untried(*run).values())) for run in runs] == [0, 4, 0]


def test_stuck_dead_and_damaged_jobs_are_found_on_the_server() -> None:
    waiting, dead = mint(), mint()
    with Deployment() as servers, echomq.connect(servers.url, timeout=30) as conn:
        conn.run(jobs.enqueue_many("q", [(waiting, b"p"), (dead, b"p")]))
        conn.run(admin.cancel_job("q", dead))
        assert leftovers.unfinished(servers) == [f"{keys('q').job(waiting)} is pending"]
        assert (list(leftovers.dead_jobs(servers)), leftovers.audit_findings(servers)) == ([f"{dead} in q"], [])
        conn.execute("DEL", keys("q").pending)
        assert waiting in leftovers.audit_findings(servers)[0]


@pytest.mark.slow
def test_crashed_or_hung_process_is_recorded_in_the_journal(tmp_path: Path) -> None:
    with process_group() as group:
        process = AppProcess("worker-1", tmp_path, {"CHAOS_SEED": "1"}, group)  # without a URL
        wait_until(lambda: not process.running)
        process.end()
        environment = {"CHAOS_SEED": "1", "CHAOS_FOLDER": str(tmp_path), "CHAOS_URL": f"unix://{tmp_path}/s"}
        AppProcess("blocking", tmp_path, environment, group).end(0, seconds=0)
    assert [each["what"] for each in Journal(tmp_path).read() if "text" in each] == ["crashed", "stuck"]


@pytest.mark.chaos
@pytest.mark.deadline(300)
@pytest.mark.parametrize(
    "more", ["", "--on sentinel --replicas 1", pytest.param("--faults collisions", marks=pytest.mark.release)]
)
def test_short_chaos_run_starts_every_kind_of_job_and_finds_no_faults(tmp_path: Path, more: str) -> None:
    """With this seed, the outages kill the single server, and the worker with the shortest lease.

    Behind Sentinel the run has `replicas=1`, because on a busy machine the default may rightly leave the replica out.
    """
    options = ["--minutes", "0.06", "--seed", "526", *more.split(), "--into", str(tmp_path)]
    ran = subprocess.run(
        [sys.executable, "-m", "support.chaos", *options],
        env=os.environ | {"PYTHONPATH": os.pathsep.join([SOURCE, str(Path(__file__).parent)])},
        capture_output=True,
        text=True,
        check=False,
    )
    assert ran.returncode == 0, ran.stdout + ran.stderr
    (folder,) = tmp_path.iterdir()
    started = {each["job"] for each in Journal(folder).read() if each["what"] == "started"}
    resuming = {"order", "pay", "part", "load"}
    composed = {"stage", "gatherer", "caller", "callback"}
    simple = {"plain", "quick", "threaded", "retried", "doomed", "limited", "parent", "tick", "entry", "reminder"}
    assert started == simple | resuming | composed | {"story", "item"}
    assert list(folder.glob("server-*/appendonlydir/*.aof"))
