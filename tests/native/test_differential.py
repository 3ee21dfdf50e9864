"""Commands and scripts do the same: random sequences of calls on both, every reply, key and message compared."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from echomq.protocol.scripts import Script
from echomq.protocol.verbs import jobs
from support.fuzzing.compare_wires import DifferenceError, Tick, WireComparison
from support.fuzzing.differential import compare
from support.fuzzing.random_calls import IDS, NOW
from support.native import Pair
from support.servers import Kind

SEQUENCES = 60
"""Per server. `make differential` runs 10,000."""


class WrongScript(Script):
    """A script for EMQ.ENQUEUE that behaves differently from the command."""

    def __init__(self, source: str) -> None:
        super().__init__("enqueue")
        self.source = source


@pytest.fixture
def wires(kind: Kind, tmp_path: Path) -> Iterator[WireComparison]:
    with WireComparison(kind, tmp_path) as running:
        yield running


@pytest.mark.chaos
@pytest.mark.deadline(180)
def test_random_call_sequences_behave_the_same_as_commands_and_scripts(wires: WireComparison) -> None:
    assert compare(wires, SEQUENCES, number=1) == SEQUENCES
    assert wires.steps > 20 * SEQUENCES
    assert wires.refused > SEQUENCES
    assert wires.left > 0


def test_comparison_controls_the_server_clock_and_detects_differences(wires: WireComparison) -> None:
    later = jobs.enqueue_in("q", IDS[0], b"p", delay_ms=500)
    wires.play([later])
    with wires.primary.client() as client:
        assert client.now_ms() == NOW
        assert client.execute("ZSCORE", "emq:{q}:schedule", IDS[0]) == b"%d" % (NOW + 500)
        wires.play([later, jobs.promote("q"), Tick(500)])
        assert client.execute("ZCARD", "emq:{q}:pending") == 0
        wires.play([later, Tick(500), jobs.promote("q")])
        assert client.execute("ZCARD", "emq:{q}:pending") == 1
        call = jobs.enqueue("q", IDS[0], b"p")
        for source, seen in (
            ("return 0", r"step 0, .*EMQ\.ENQUEUE.*: the command answers 1, the script 0"),
            ("return 1", r"step 0, .*: the command leaves, the script leaves: b'emq:{q}:job:JOB"),
        ):
            wrong_script = WrongScript(source)
            client.execute("SCRIPT", "LOAD", wrong_script.source)
            with pytest.raises(DifferenceError, match=seen):
                wires.play([replace(call, script=wrong_script)])


def test_a_time_field_may_differ_by_the_moment_between_a_command_and_its_script(pair: Pair) -> None:
    job_id, now_ms = pair.mint(), pair.native.now_ms()
    pair.arrange(lambda scene: scene.run(jobs.enqueue(scene.queue, job_id, b"p")))
    pair.native.execute("HSET", pair.native.keys.job(job_id), "due_ms", now_ms)
    pair.script.execute("HSET", pair.script.keys.job(job_id), "due_ms", now_ms + 1)

    assert pair.both(lambda scene: jobs.promote(scene.queue)) == 0


def test_a_difference_between_a_command_and_its_script_shows_both_values(pair: Pair) -> None:
    job_id = pair.mint()
    payloads = {pair.native.queue: b"from C", pair.script.queue: b"from Lua"}

    with pytest.raises(AssertionError) as failure:
        pair.both(lambda scene: jobs.enqueue(scene.queue, job_id, payloads[scene.queue]))

    assert str(failure.value).splitlines() == [
        "the command and its script store different values:",
        f"job:{job_id}, field b'payload': b'from C' and b'from Lua'",
    ]
