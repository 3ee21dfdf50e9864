"""Senders with the default URL, and faults of their replicas."""

from __future__ import annotations

import threading
from collections.abc import Generator
from contextlib import ExitStack, contextmanager, suppress

from echomq import EchoMQ
from echomq.errors import DisconnectedError
from echomq.wire.in_sync import Check, InSync
from support.chaos.network import Network, Route
from support.deployments.nodes import Node
from support.raw import RawClient
from support.servers import wait_until

PATIENT = "?connect_timeout=30&call_timeout=30"


@contextmanager
def frozen(*nodes: Node) -> Generator[None]:
    with ExitStack() as stack:
        for node in nodes:
            node.freeze()
            stack.callback(node.thaw)
        yield


def calls_of(command: str, node: Node) -> int:
    return int(node.info("commandstats").get(f"cmdstat_{command}", "calls=0").split(",")[0][6:])


def has(node: Node, queue: str, job_id: str | None) -> bool:
    with node.client() as client:
        if node.info("cluster")["cluster_enabled"] == "1":
            client.execute("READONLY")
        return bool(client.execute("EXISTS", f"emq:{{{queue}}}:job:{job_id}"))


def wait_for_offsets(primary: Node, replicas: int) -> None:
    """Wait until so many replicas have acknowledged data, which can take a second after they have connected."""

    def acknowledged() -> int:
        return sum("state=online" in line and "offset=0" not in line for line in primary.info().values())

    wait_until(lambda: acknowledged() == replicas, what="the replicas acknowledge data")


def own_route(network: Network, replica: Node, primary: Node) -> Route:
    """Let a replica follow its primary over a route of its own, and return that."""
    port = network.proxy(primary.own_port)
    replica.execute("REPLICAOF", "127.0.0.1", port)
    wait_until(lambda: replica.info()["master_link_status"] == "up", what="the replica follows")
    return network.routes[port]


def start_backup(primary: Node) -> RawClient:
    """Begin a backup as `valkey-cli --rdb` does. It lasts until the returned client is closed."""
    attached = int(primary.info()["connected_slaves"])
    primary.execute("CONFIG", "SET", "repl-diskless-sync-delay", 600)
    client = primary.client()
    client.execute("REPLCONF", "capa", "eof", "rdb-only", 1)
    client.send("SYNC")
    wait_until(lambda: int(primary.info()["connected_slaves"]) > attached, what="the backup is listed")
    return client


class WatchedRule(InSync):
    most = 0
    """The most replicas that a check has counted."""

    def next_check(self, now: float) -> Check:
        self.most = max(self.most, self.count)
        return super().next_check(now)


class Sender:
    """An app that knows as little about replicas as a new process. Calling it sends a job, and returns its id."""

    def __init__(self, url: str, queue: str, call_timeout: float, **options: object) -> None:
        url += f"{'&' if '?' in url else '?'}connect_timeout=30&call_timeout={call_timeout}"
        self.mq = EchoMQ(url, default_queue=queue, **options)
        self.job = self.mq.job(name="send")(lambda: None)
        self.rules: dict[str, WatchedRule] = {}
        self.confirmed: list[str] = []

    def __call__(self) -> str:
        self.confirmed.append(self.job.enqueue().id)
        return self.confirmed[-1]

    def tries(self) -> bool:
        """Send a job, and return whether that was confirmed."""
        with suppress(DisconnectedError):
            return bool(self())
        return False

    def forget(self) -> None:
        """Know as little as a new process again."""
        for rule in self.rules.values():
            rule.__init__(rule.least)

    @property
    def count(self) -> int:
        """How many replicas the sender waits for."""
        return max(rule.count for rule in self.rules.values())

    @property
    def has_ever_counted_one(self) -> bool:
        return any(rule.most for rule in self.rules.values())

    def send_until_it_counts(self, replicas: int) -> None:
        wait_until(lambda: self() and self.count == replicas, what=f"the sender waits for {replicas} replicas")

    def lost_on(self, node: Node) -> list[str]:
        keys = {key.decode().rpartition(":")[2] for key in node.execute("KEYS", "*:job:*")}
        return [job_id for job_id in self.confirmed if job_id not in keys]

    @contextmanager
    def sending(self, *, may_fail: bool = False, forgets: bool = False) -> Generator[None]:
        """Send steadily in a thread. If it `forgets`, each send stands for a new process."""
        over, errors = threading.Event(), []

        def send() -> None:
            while not over.wait(0.02):
                if forgets:
                    self.forget()
                try:
                    self.tries() if may_fail else self()
                except Exception as error:  # noqa: BLE001  (it fails the test below)
                    errors.append(error)

        (thread := threading.Thread(target=send)).start()
        try:
            yield
        finally:
            over.set()
            thread.join()
        assert errors == []
