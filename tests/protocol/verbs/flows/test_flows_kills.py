"""Flows across queues (protocol §8): pumps side by side that die anywhere lose nothing and release once."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from random import Random
from typing import Any

import pytest

from echomq.protocol.replies import Completion
from echomq.protocol.verbs import flows, jobs, metrics
from echomq.protocol.verbs.flows import Node, OnDeath
from support.call_runner import Scene
from support.flow_scenes import claimed, die, node


def thousand(scene: Scene, other: Scene) -> tuple[list[Node], set[str], set[str]]:
    """A hundred parents of ten children each, all of which have ended; the parents to be released, and to die."""
    roots = [
        node(scene, *(node(other, dies=OnDeath.IGNORE if n % 3 == 1 else OnDeath.FAIL_PARENT) for _ in range(10)))
        for n in range(100)
    ]
    scene.finish(flows.add_bulk(roots))
    claimed(other)
    live = []
    for n, root in enumerate(roots):
        for child in root.children[:1]:
            if n % 3:
                die(other, child)
            else:
                live.append(child)
        live += root.children[1:]
    done = [jobs.Finished(child.id, 1, f"result of {child.id}") for child in live]
    assert set(other.run(jobs.complete_many(other.queue, done))) == {Completion.SIGNALLED}
    assert other.execute("LLEN", other.keys.outbox) == 1_000
    doomed = {root.id for n, root in enumerate(roots) if n % 3 == 2}
    return roots, {root.id for root in roots} - doomed, doomed


def released_once(scene: Scene, released: set[str], doomed: set[str], seen: Counter[str]) -> None:
    """Every parent that could run has run once, every other one is dead once."""
    for job_id in claimed(scene):
        seen[job_id] += 1
    assert seen == Counter(released)
    assert set(scene.snapshot().places["dead"]) == doomed
    assert scene.run(metrics.counts(scene.queue)).failed == len(doomed)


def pump(other: Scene, batch: int) -> Iterator[Any]:
    """A pump that may be stopped, or killed, between any two of its calls."""
    while entries := other.run(flows.outbox(other.queue, limit=batch)):
        yield
        for entry in entries:
            other.run(flows.deliver(entry))
            yield
            other.run(flows.settle(other.queue, entry))
            yield


@pytest.mark.slow
def test_interleaved_and_restarted_pumps_release_each_parent_once(scene: Scene, other: Scene) -> None:
    _, released, doomed = thousand(scene, other)
    random, seen = Random(7), Counter[str]()
    pumps = [pump(other, random.randint(1, 30)) for _ in range(2)]
    while other.execute("LLEN", other.keys.outbox):
        n = random.randrange(2)
        if next(pumps[n], "end") == "end" or random.random() < 0.02:
            pumps[n] = pump(other, random.randint(1, 30))
        if random.random() < 0.01:
            for job in scene.run(jobs.claim_many(scene.queue, 3)).jobs:
                seen[job.id] += 1
                scene.run(jobs.complete(scene.queue, job.id, job.token))
    released_once(scene, released, doomed, seen)
