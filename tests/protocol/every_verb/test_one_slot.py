"""Every script declares a key, stays in its slot, and needs no command of administrators."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from echomq.protocol.keys import slot_of
from support.call_runner import Runner, Scene
from support.deployments.managed import NO_ADMIN
from support.every_verb import ALONE, FLOWS
from support.lua_files import SCRIPTS
from support.servers import Server


def test_no_script_sets_allow_cross_slot_keys() -> None:
    assert [name for name, path in SCRIPTS.items() if "allow-cross-slot-keys" in path.read_text("utf-8")] == []


@pytest.mark.repeated
def test_verbs_use_only_their_queue_keys_and_no_admin_commands(start_server: Callable[..., Server]) -> None:
    server = start_server()
    with server.client() as root, server.client() as client:
        root.execute("ACL", "SETUSER", "app", *NO_ADMIN, "resetkeys", "~emq:{q}:*")
        client.execute("AUTH", "app", "pw")
        scene, app = Scene(Runner(root), "q"), Runner(client)
        for name, build in {**ALONE, **FLOWS}.items():
            call = build(scene)
            assert set(map(slot_of, call.keys)) == {slot_of("q")}, name
            app.run(call)
            assert root.execute("ACL", "LOG") == [], name
            root.execute("FLUSHALL")
