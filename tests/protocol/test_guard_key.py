"""The guard key changes nothing on a whole queue, and keeps every verb off a half-moved one."""

from __future__ import annotations

import pytest

from echomq.protocol.guard_key import guarded
from support.call_runner import Runner, Scene
from support.deployments.cluster import ClusterServers, slot_of
from support.every_verb import ALONE, FLOWS, put_back
from support.raw import ReplyError
from support.servers import wire_6


@pytest.mark.skipif(wire_6(), reason="this run sends native commands, and a cluster gets scripts")
@pytest.mark.deadline(120)
def test_guarded_calls_are_refused_only_during_slot_migration(cluster: ClusterServers, queue: str) -> None:
    source, slot = cluster.primary_of(queue), slot_of(queue)
    target = next(node for node in cluster.primaries if node is not source)
    with source.client() as client:
        scene = Scene(Runner(client), queue)
        prepared = []
        for name, verb in (ALONE | FLOWS).items():
            call = verb(scene)
            assert not isinstance(scene.runner.reply(guarded(call)), ReplyError), name
            if call.script is not None:
                prepared.append((name, call))
            put_back(scene, {})
        # Even a call whose own keys are all still here is refused.
        client.execute("MSET", *(word for _, call in prepared for key in call.keys for word in (key, "")))
        cluster.set_slot(source, slot, "MIGRATING", target)
        try:
            for name, call in prepared:
                assert str(scene.runner.reply(guarded(call))).startswith(("TRYAGAIN ", "ASK ")), name
        finally:
            cluster.wait(lambda: client.execute("CLUSTER", "SETSLOT", slot, "STABLE"), "the slot stays")
            put_back(scene, {})
