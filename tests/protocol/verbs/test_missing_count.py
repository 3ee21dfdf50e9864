"""The count of ids that were dropped for lack of a row (protocol §12.1). The tests of most verbs check it too."""

from __future__ import annotations

import pytest

from echomq.protocol.verbs import admin, jobs
from support.invariants import check_queue_invariants

VERBS = {
    "extend_many": ("active", lambda queue, job_id: jobs.extend_many(queue, [(job_id, 1)])),
    "complete": ("active", lambda queue, job_id: jobs.complete(queue, job_id, 1)),
    "reprocess": ("dead", admin.reprocess_job),
}


@pytest.mark.parametrize("verb", VERBS)
def test_id_counts_once_and_only_if_it_was_still_in_its_set(scene, verb):
    place, call = VERBS[verb]
    ghost = scene.ghost(place)
    for job_id in (ghost, ghost, scene.mint()):
        scene.run(call(scene.queue, job_id))
    assert scene.take_missing() == 1


def test_count_breaks_an_invariant_and_is_deleted_with_its_queue(scene):
    scene.ghost("pending")
    scene.run(jobs.claim(scene.queue))
    (breach,) = check_queue_invariants(scene.runner.client, scene.queue)
    assert "dropped for lack of their data" in breach
    scene.run(admin.pause_queue(scene.queue))
    scene.finish(admin.obliterate(scene.queue))
    assert scene.take_missing() == 0
