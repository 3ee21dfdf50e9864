"""What a cluster and a Sentinel set-up share: server processes with fixed ports, which never outlive this process."""

from __future__ import annotations

import contextlib
import re
import secrets
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, Self

from support.machine_load import stretched
from support.raw import RawClient, ReplyError, Word
from support.servers import Kind, Server, chosen, reserved_port

NEVER_MS = 600_000
"""A timeout longer than any test, so that the servers never fail over by themselves."""


@contextlib.contextmanager
def process_group() -> Iterator[int]:
    """A new process group, whose members are killed when this process ends, however it ends."""
    watch = ["sh", "-c", "trap '' HUP; read _; kill -s KILL -- -$$"]
    with subprocess.Popen(watch, stdin=subprocess.PIPE, process_group=0) as leader:
        try:
            yield leader.pid
        finally:
            leader.communicate(b"\n")  # closing is not enough: a forked child may hold the pipe


class Node(Server):
    """One server of a deployment. `client`, `execute` and `info` use its Unix socket, and are logged in.

    It listens on `own_port` and announces `port`; they differ only behind a proxy.
    """

    def __init__(self, of: Deployment, options: Sequence[str], password: str | None, tls: Path | None) -> None:
        self.own_port = of.reserve_port()
        listen = ["--port", str(self.own_port)]
        if tls:
            listen = ["--tls-port", str(self.own_port), "--tls-auth-clients", "optional"]
            listen += ["--tls-ca-cert-file", str(tls / "ca.pem"), "--tls-replication", "yes", "--tls-cluster", "yes"]
            listen += ["--tls-cert-file", str(tls / "server.pem"), "--tls-key-file", str(tls / "server.key")]
        super().__init__(of.kind, module=False, options=[*listen, "--requirepass", password or "", *options])
        of.cleanup.callback(self.stop)
        self.port = of.proxy(self.own_port)
        self.address = f"127.0.0.1:{self.port}"
        self.id = secrets.token_hex(20)
        self.password = password
        self.frozen = False
        self._process_group = of.process_group
        # Sentinels make each node rewrite this file, so a restarted node remembers its role.
        self._options.insert(0, str(self.folder / "server.conf"))
        self.configure()

    def __repr__(self) -> str:
        return f"<{self.address}>"

    @property
    def up(self) -> bool:
        """Whether the server is neither killed nor frozen."""
        return self.running and not self.frozen

    def configure(self, *lines: str) -> None:
        """Append lines to the configuration file, which the server reads at its next start."""
        with (self.folder / "server.conf").open("a") as file:
            file.writelines(f"{line}\n" for line in lines)

    def start(self) -> Self:
        # A rewritten file repeats the command line's options, and a server rejects a duplicate module or user.
        file = self.folder / "server.conf"
        file.write_text(re.sub(r"(?m)^(loadmodule|user) .*\n", "", file.read_text()))
        return super().start()

    def client(self, timeout: float = 60.0) -> RawClient:
        with contextlib.ExitStack() as on_error:
            client = on_error.enter_context(super().client(timeout))
            if self.password:
                client.execute("AUTH", self.password)
            on_error.pop_all()
        return client

    def execute(self, *words: Word) -> Any:
        """Run one command, on a new connection."""
        with self.client() as client:
            return client.execute(*words)

    def info(self, section: str = "replication") -> dict[str, str]:
        """A section of `INFO`."""
        return dict(line.split(":", 1) for line in self.execute("INFO", section).decode().splitlines() if ":" in line)

    def follows(self, primary: Node) -> bool:
        """Whether this node is a replica of `primary`, and both report that the link is up."""
        info = self.info()
        return (info.get("master_port"), info.get("master_link_status")) == (str(primary.port), "up") and any(
            f"port={self.port},state=online" in line for line in primary.info().values()
        )

    def freeze(self) -> None:
        super().freeze()
        self.frozen = True

    def thaw(self) -> None:
        super().thaw()
        self.frozen = False

    def kill9(self) -> None:
        super().kill9()
        self.frozen = False


class Deployment:
    """Servers that are started, and healthy, inside a `with`.

    `options` go to every server that holds data. `tls` is a folder with ca.pem, server.pem and server.key: the ports
    then speak only TLS. The servers fail over by themselves only after `down_after_ms`. `proxy` is given each port
    that a server listens on, and returns the one that it announces.
    """

    def __init__(
        self,
        kind: Kind | None = None,
        *,
        options: Sequence[str] = (),
        password: str | None = None,
        tls: Path | None = None,
        down_after_ms: int = NEVER_MS,
        proxy: Callable[[int], int] = lambda port: port,
    ) -> None:
        self.kind = kind or chosen()
        self.options, self.password, self.tls = options, password, tls
        self.down_after_ms, self.proxy = down_after_ms, proxy
        self.nodes: list[Node] = []
        """The servers that hold data."""
        self.cleanup = contextlib.ExitStack()

    def __enter__(self) -> Self:
        try:
            self.process_group = self.cleanup.enter_context(process_group())
            self._start()
            self.wait_healthy()
        except BaseException:
            self.cleanup.close()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.cleanup.close()

    def _start(self) -> None:
        self._add_node().start()

    def _add_node(self) -> Node:
        node = Node(self, self.options, self.password, self.tls)
        node.configure("repl-diskless-sync-delay 0", "repl-ping-replica-period 1")
        node.configure(f"replica-announce-port {node.port}", f'masterauth "{self.password or ""}"')
        self.nodes.append(node)
        return node

    def reserve_port(self) -> int:
        """Return a port that stays reserved while the deployment runs."""
        return self.cleanup.enter_context(reserved_port())

    def node_at(self, port: int | bytes | str) -> Node:
        """Return the server that announces this port."""
        return {node.port: node for node in self.nodes}[int(port)]

    def _url(self, nodes: Sequence[Node], scheme_suffix: str = "") -> str:
        login = f":{self.password}@" if self.password else ""
        return f"valkey{'s' if self.tls else ''}{scheme_suffix}://{login}{','.join(node.address for node in nodes)}"

    @property
    def url(self) -> str:
        """The URL for clients, with the servers' password and no query string."""
        return self._url(self.nodes[:1])

    @property
    def primaries(self) -> list[Node]:
        """The servers that take writes now."""
        return self.nodes

    def healthy(self) -> bool:
        """Whether all live nodes agree on the primaries, the primaries are up, and the other servers replicate them."""
        return all(node.execute("PING") for node in self.nodes)

    def wait_healthy(self) -> None:
        """Wait until `healthy`. If a primary was killed, this waits for the failover."""
        self.wait(self.healthy, "the servers are healthy")

    def wait(self, condition: Callable[[], object], what: str, seconds: float = 50) -> None:
        """Wait for a condition on servers that may refuse or drop connections meanwhile."""
        began, last = time.monotonic(), None
        while (waited := time.monotonic() - began) < stretched(seconds):
            try:
                if condition():
                    return
            except (OSError, ReplyError) as error:
                last = error
            time.sleep(0.03)  # polling
        logs = "".join(f"\n{node}\n{node.log[-1000:]}" for node in self.nodes)
        raise TimeoutError(f"{what}: not within {waited:.1f} s{logs}") from last

    def wait_replicated(self) -> None:
        """Wait until the replicas that are up have all that was written so far."""
        written = {str(node.port): int(node.info()["master_repl_offset"]) for node in self.primaries}

        def caught_up() -> bool:
            infos = [node.info() for node in self.nodes if node.up]
            return all(int(info["master_repl_offset"]) >= written.get(info.get("master_port", ""), 0) for info in infos)

        self.wait(caught_up, "the replicas have caught up")
