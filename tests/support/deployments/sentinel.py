"""A primary with replicas behind Sentinels, on loopback."""

from __future__ import annotations

import secrets
from collections.abc import Sequence
from functools import partial
from typing import Any, Self

from support.deployments.nodes import Deployment, Node
from support.servers import Kind


class SentinelNode(Node):
    """A Sentinel that notices changes within a second, and does not enter TILT mode for 30 s on a busy machine."""

    def start(self) -> Self:
        super().start()
        self.execute("SENTINEL", "DEBUG", "tilt-trigger", 600_000, "info-period", 500, "publish-period", 500)
        self.execute("SENTINEL", "DEBUG", "tilt-period", 1)  # it may have entered TILT mode during startup
        return self


class SentinelServers(Deployment):
    """A primary (first in `nodes`) with `replicas` replicas. `sentinels=0` gives plain replication.

    The `quorum` is a majority by default. Each Sentinel also lists `replaced` others, which never answer.
    """

    name = "main"
    """The primary's name in the Sentinels' configuration."""

    def __init__(
        self,
        kind: Kind | None = None,
        *,
        replicas: int = 1,
        sentinels: int = 3,
        quorum: int | None = None,
        replaced: int = 0,
        sentinel_password: str | None = None,
        sentinel_options: Sequence[str] = (),
        **settings: Any,
    ) -> None:
        super().__init__(kind, **settings)
        self._replicas, self._sentinels = replicas, sentinels
        self._quorum, self._replaced = quorum or sentinels // 2 + 1, replaced
        self._sentinel_password, self._sentinel_options = sentinel_password, sentinel_options
        self.sentinels: list[Node] = []

    def _start(self) -> None:
        primary = self._add_node().start()
        replicas = [self._add_node() for _ in range(self._replicas)]
        for replica in replicas:
            replica.configure(f"replicaof 127.0.0.1 {primary.port}")
            replica.start()
        options = [*self._sentinel_options, "--sentinel"]
        self.sentinels = [
            SentinelNode(self, options, self._sentinel_password, self.tls) for _ in range(self._sentinels)
        ]
        gone = [f"{self.reserve_port()} {secrets.token_hex(20)}" for _ in range(self._replaced)]
        for sentinel in self.sentinels:
            # Each Sentinel is configured with the others, which saves the seconds that discovery would take.
            others = [other for other in self.sentinels if other is not sentinel]
            sentinel.configure(
                f"sentinel myid {sentinel.id}",
                f"sentinel announce-port {sentinel.port}",
                f"sentinel monitor {self.name} 127.0.0.1 {primary.port} {self._quorum}",
                f"sentinel down-after-milliseconds {self.name} {self.down_after_ms}",
                f"sentinel failover-timeout {self.name} 5000",
                *([f"sentinel auth-pass {self.name} {self.password}"] if self.password else []),
                *(f"sentinel known-replica {self.name} 127.0.0.1 {replica.port}" for replica in replicas),
                *(f"sentinel known-sentinel {self.name} 127.0.0.1 {other.port} {other.id}" for other in others),
                *(f"sentinel known-sentinel {self.name} 127.0.0.1 {other}" for other in gone),
            )
            sentinel.start()

    @property
    def url(self) -> str:
        return f"{self._url(self.sentinels, '+sentinel')}/{self.name}" if self.sentinels else super().url

    def named_primaries(self) -> list[Node]:
        """Return the primary according to each live Sentinel or, without any, the servers whose role is primary."""
        answers = [each.execute("SENTINEL", "GET-MASTER-ADDR-BY-NAME", self.name) for each in self.sentinels if each.up]
        named = [self.node_at(port) for _, port in answers]
        return named or [node for node in self.nodes if node.up and node.info()["role"] == "master"]

    @property
    def primaries(self) -> list[Node]:
        return self.named_primaries()[:1]

    @property
    def primary(self) -> Node:
        """The current primary."""
        return self.primaries[0]

    @property
    def replicas(self) -> list[Node]:
        """The other servers that are up."""
        primary = self.primary
        return [node for node in self.nodes if node.up and node is not primary]

    def healthy(self) -> bool:
        primary = self.primary
        states = [each.execute("SENTINEL", "MASTER", self.name) for each in self.sentinels if each.up]
        return (
            all(state[state.index(b"flags") + 1] == b"master" for state in states)
            and set(self.named_primaries()) == {primary}
            and primary.up
            and primary.info()["role"] == "master"
            and all(replica.follows(primary) for replica in self.replicas)
        )

    def wait_acquainted(self) -> None:
        """Wait until each Sentinel has had an answer from every other, which can take a second after their start."""

        def has_all_answers(sentinel: Node) -> bool:
            peers = sentinel.execute("SENTINEL", "SENTINELS", self.name)
            return all(peer[peer.index(b"last-ping-sent") + 1] == b"0" for peer in peers)

        for sentinel in self.sentinels:
            self.wait(partial(has_all_answers, sentinel), "the Sentinels have answered")

    def fail_over(self, primary: Node | None = None, *, coordinated: bool | None = None, wait: bool = True) -> Node:
        """Promote a replica and return it once all servers are healthy or, without `wait`, once a Sentinel names it.

        By default the failover is `COORDINATED` where possible: on Valkey 9, with a live primary. Otherwise the old
        primary accepts writes for a few more seconds, and those writes are lost.
        """
        old = primary or self.primary
        if coordinated is None:
            coordinated = self.kind is Kind.VALKEY and old.up
        sentinel = next(each for each in self.sentinels if each.up)

        def promoted() -> bool:
            if self.primary is old:  # refused during a failover, so this only retries an aborted one
                sentinel.execute("SENTINEL", "FAILOVER", self.name, *(["COORDINATED"] if coordinated else []))
                return False
            return not wait or (self.healthy() and self.primary is not old)

        self.wait(promoted, f"{old} is replaced")
        return self.primary
