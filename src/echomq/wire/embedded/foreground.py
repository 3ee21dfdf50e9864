"""`echomq server`: runs the embedded server in the foreground, or reports its status."""

from __future__ import annotations

import os
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from urllib.parse import quote

from echomq.protocol.errors import EmbeddedServerError
from echomq.wire.embedded import error_messages, locks, probe, server_supervisor
from echomq.wire.embedded.folder import find_home, locate, open_folder
from echomq.wire.embedded.server_program import find_binary
from echomq.wire.embedded.start_on_demand import syncs
from echomq.wire.module_file import find_module


@dataclass(frozen=True, slots=True)
class ServerStatus:
    """The current state of a folder's server."""

    home: Path
    socket: str
    url: str
    supervised: bool
    """Whether a supervisor, in the background or the foreground, owns the folder."""
    reach: probe.ServerAnswer
    in_use: bool
    """Whether any process is using the server."""
    supervisor_pid: int | None
    server_pid: int | None

    @property
    def running(self) -> bool:
        """Whether the server responds, even if it is still loading."""
        return self.reach in (probe.ServerAnswer.UP, probe.ServerAnswer.LOADING)


def status(home: str | os.PathLike[str] | None = None) -> ServerStatus:
    """Return the status of a folder's server without starting, creating or changing anything."""
    folder = locate(find_home(home))
    supervised = locks.is_held(folder, folder.start_lock, shared=True)
    return ServerStatus(
        home=folder.home,
        socket=folder.socket,
        url=_url(folder.socket),
        supervised=supervised,
        reach=probe.ping(folder.socket),
        in_use=locks.is_held(folder, folder.users_lock, shared=False),
        supervisor_pid=server_supervisor.read_pid(str(folder.supervisor_pid)) if supervised else None,
        server_pid=server_supervisor.read_pid(str(folder.server_pid)) if supervised else None,
    )


def serve(
    home: str | os.PathLike[str] | None = None, *, durable: bool | None = None, say: Callable[[str], None] = print
) -> None:
    """Run a folder's server until SIGINT, SIGTERM or SIGHUP. Call this from the main thread.

    `say` receives the status lines. Raises `EmbeddedServerError` if the folder already has a server, or if the server
    fails to start or dies. After it stops, any remaining user restarts it in the background.
    """
    folder = open_folder(find_home(home))
    start_fd = locks.try_start_lock(folder)
    if start_fd is None:
        pid = server_supervisor.read_pid(str(folder.supervisor_pid))
        raise EmbeddedServerError(
            f"embedded server: {folder.home} already has a running server (supervisor pid {pid or 'unknown'}, socket "
            f"{folder.socket}); use that one, or stop it first (it exits by itself soon after its last client "
            "disconnects, unless its disk is full)"
        )
    try:
        binary = find_binary()
        say(f"server in {folder.home}")
        say(f"connect to {_url(folder.socket)}, or set ECHOMQ_HOME={folder.home} and use no URL")
        module = find_module()
        supervisor = partial(
            server_supervisor.ServerSupervisor,
            home=str(folder.home),
            socket=folder.socket,
            binary=binary,
            start_fd=start_fd,
            idle_s=None,
            durable=syncs(durable),
        )
        failure = supervisor(module=str(module or "")).run()
        if module is not None and failure and error_messages.blames_module(failure):
            say(error_messages.without_module(binary, module, failure))
            failure = supervisor().run()
    finally:
        locks.close(start_fd)
    if failure:
        raise EmbeddedServerError(error_messages.not_started(folder, binary, failure))
    say("server stopped")


def _url(socket: str) -> str:
    return f"unix://{quote(socket)}"
