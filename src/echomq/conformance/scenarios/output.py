"""The items of a job that yields (protocol §16)."""

from __future__ import annotations

from echomq.conformance.scenario import scenario
from echomq.conformance.scenario_queue import FAR_MS, ScenarioQueue
from echomq.protocol.verbs import admin, jobs, output


@scenario("output", "Items are stored once and without gaps, by the latest run only, and are removed with their job.")
def _output(scene: ScenarioQueue) -> None:
    queue, first, items = scene.queue, scene.active_job(), [b"a", b"b", b"c"]
    key = scene.row_key(first.id, ":output")
    for count, start, stored in ((1, 0, 1), (3, 2, 1), (2, 0, 2), (2, 0, 2)):
        written = scene.run(output.put(queue, first, items[:count], start, keep_ms=FAR_MS))
        scene.expect("the number of items stored", written.stored, stored)
    scene.expect("the stored items", scene.items(key), ["1", "a", "b"])
    scene.expect(
        "the remaining items", scene.run(output.read(queue, first.id, b"1", 1)), output.Page(b"1", [b"b"], False, False)
    )

    scene.run(jobs.release(queue, first.id, first.token))
    second = scene.claim()
    scene.run(output.put(queue, second, [b"x"], 0, keep_ms=FAR_MS))
    scene.expect_refused(output.put(queue, first, items, 2, keep_ms=FAR_MS), "EMQSTALE output token mismatch")
    scene.expect("the next run's items", scene.run(output.read(queue, first.id, b"1", 2)).items, [b"x"])

    scene.run(jobs.release(queue, second.id, second.token))
    scene.run(admin.remove_job(queue, first.id))
    scene.expect("the items after the job is removed", scene.items(key), [])
