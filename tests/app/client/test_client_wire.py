"""An app uses the server's best wire version, unless the program, URL or command line picks another."""

from __future__ import annotations

import asyncio
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from echomq import EchoMQ, Worker
from echomq.errors import InvalidInputError, NativeMissingError
from echomq.wire import Wire
from support.consumer_scene import until
from support.servers import Server
from support.subprocesses import cli

StartServer = Callable[..., Server]


def where(server: Server, wire: str = "") -> str:
    return f"unix://{server.socket_path}{wire and '?wire='}{wire}"


def native_calls(server: Server) -> dict[str, int]:
    """The native commands that were called, and how often."""
    with server.client() as client:
        calls = client.calls()
    return {name.removeprefix("emq."): count for name, count in calls.items() if name.startswith("emq.")}


@pytest.mark.parametrize("native", [True, False])
async def test_app_and_worker_use_native_commands_only_if_the_server_has_them(
    start_server: StartServer, queue: str, native: bool
) -> None:
    server = start_server(module=native)
    mq = EchoMQ(where(server))
    seen: list[str] = []

    @mq.job(queue=queue, name="note")
    async def note(word: str) -> None:
        seen.append(word)

    await note.after(milliseconds=1).aenqueue("later")
    await note.options(lane="acme").after(milliseconds=1).aenqueue("of a lane")
    assert (await mq.aconnection()).wire == (6 if native else 4)
    assert (await asyncio.to_thread(mq.connection)).wire == (6 if native else 4)
    worker = Worker(mq)
    serving = asyncio.ensure_future(worker.serve())
    await until(lambda: len(seen) == 2, "both jobs")
    worker.stop()
    await serving
    await mq.aclose()
    assert sorted(seen) == ["later", "of a lane"]
    assert bool(native_calls(server).get("promote")) is native


@pytest.mark.parametrize(
    ("in_url", "given", "wire"),
    [("", None, 6), ("4", None, 4), ("6", None, 6), ("6", 4, 4), ("4", "auto", 6), ("", 4, 4)],
)
def test_wire_argument_overrides_the_url_and_both_override_auto(
    start_server: StartServer, in_url: str, given: Wire | None, wire: int
) -> None:
    server = start_server(module=True)
    with EchoMQ(where(server, in_url), wire=given) as mq:
        assert mq.connection().wire == wire
        assert mq.connection_factory().wire == (given or (int(in_url) if in_url else "auto"))
        with mq.connection_factory().connect("test") as conn:
            assert conn.wire == wire


def test_use_server_switches_the_wire_version_or_the_server(start_server: StartServer) -> None:
    server, bare = start_server(module=True), start_server(module=False)
    with EchoMQ(where(server), wire=4) as mq:
        mq.use_server(wire=6)
        assert mq.connection().wire == 6
        mq.use_server(where(bare), wire="auto")
        assert mq.connection().wire == 4
        mq.use_server(wire=6)
        with pytest.raises(NativeMissingError, match="wire=4"):
            mq.connection()
        mq.use_server(where(server))
        assert mq.connection().wire == 6


def test_unknown_wire_version_is_rejected_by_the_constructor() -> None:
    with pytest.raises(InvalidInputError, match=r"wire=5: the value must be 4 \(scripts\), 6"):
        EchoMQ("valkey://h", wire=5)  # type: ignore[arg-type]


@pytest.mark.slow
def test_worker_wire_flag_overrides_the_apps_wire_version(
    start_server: StartServer, queue: str, tmp_path: Path
) -> None:
    server, bare = start_server(module=True), start_server(module=False)
    (tmp_path / "tasks.py").write_text(
        f"from echomq import EchoMQ\nmq = EchoMQ(wire=4)\n@mq.job(queue={queue!r})\ndef note(word: str) -> None: ...\n"
    )

    def worker(*args: str) -> subprocess.CompletedProcess[str]:
        return cli("worker", "tasks:mq", "--burst", *args, folder=tmp_path, ECHOMQ_URL="")

    done = worker("--url", where(server))
    assert (done.returncode, native_calls(server)) == (0, {}), done.stderr
    with EchoMQ(where(server), wire=4) as mq:
        mq.job(queue=queue, name="tasks.note")(print).after(milliseconds=1).enqueue("x")
    done = worker("--url", where(server), "--wire", "6")
    assert done.returncode == 0, done.stderr
    assert native_calls(server).get("promote")
    done = worker("--url", where(bare), "--wire", "6")
    assert done.returncode == 1
    assert "no native commands" in done.stderr
    assert "Traceback" not in done.stderr
    done = worker("--wire", "5")
    assert (done.returncode, done.stdout) == (2, "")
    assert "--wire 5: the value must be 4 (scripts), 6 (native commands) or auto" in done.stderr
