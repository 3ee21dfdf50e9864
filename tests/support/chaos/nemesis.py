"""The faults of a chaos run.

Servers get one fault at a time and recover before the next, since a primary with one replica tolerates only one.
Workers and producers get faults concurrently. The seed fixes the order of the faults, not what each one interrupts.
"""

from __future__ import annotations

import random
import signal
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import cycle

from support.chaos.journal import Journal
from support.chaos.network import Network
from support.chaos.processes import BATCH_QUEUES, QUEUES, WORKERS, AppProcess
from support.deployments.cluster import ClusterServers
from support.deployments.nodes import Deployment, Node
from support.deployments.sentinel import SentinelServers


class Nemesis:
    """Injects each of `faults` in random order, again and again, until `over` is set."""

    def __init__(self, seed: int, journal: Journal, over: threading.Event) -> None:
        self._dice = random.Random(f"{seed} {type(self).__name__}")
        self._journal, self._over = journal, over
        self.faults: list[Callable[[], None]] = []

    def run(self) -> None:
        while True:
            for fault in self._dice.sample(self.faults, len(self.faults)):
                if self._over.wait(self._dice.uniform(1, 4)):
                    return
                self._journal.write("nemesis", name=fault.__name__.replace("_", " "))
                fault()
                self._recover()

    def _recover(self) -> None:
        pass

    def _aim(self, *workers: str) -> None:
        """Request a burst and wait briefly until one of these workers claims ahead, which random timing rarely hits."""
        self._journal.burst_wanted.touch()
        if self._wait_for("claimed ahead", workers, seconds=3):
            self._journal.write("nemesis aimed")

    def _aim_at_a_stream(self, worker: str) -> None:
        if self._wait_for("in mid-stream", [worker], seconds=10):
            self._journal.write("nemesis aimed at a stream")

    def _wait_for(self, what: str, workers: Sequence[str], *, seconds: float) -> bool:
        end = time.monotonic() + seconds
        return self._journal.wait_for(
            lambda event: event["what"] == what and event["worker"] in workers,
            give_up=lambda: self._over.is_set() or time.monotonic() > end,
        )

    def _lasts(self, victim: object, *seconds: float) -> None:
        """Let a fault last for a duration chosen at random from `seconds`."""
        chosen = self._dice.choice(seconds)
        self._journal.write("nemesis waits", victim=victim, seconds=chosen)
        self._over.wait(chosen)


class ProcessNemesis(Nemesis):
    def __init__(self, seed: int, journal: Journal, over: threading.Event, processes: Sequence[AppProcess]) -> None:
        super().__init__(seed, journal, over)
        self._workers = [each for each in processes if each.name in WORKERS]
        self._producers = [each for each in processes if each.name not in WORKERS]
        self._aims = cycle([self._aim, self._aim_at_a_stream])
        self.faults = [self.kill_worker, self.stop_worker, self.freeze_worker, self.kill_producer, self.freeze_producer]

    def _victim(self, among: Sequence[AppProcess]) -> AppProcess:
        victim = self._dice.choice(among)
        if victim.name in WORKERS:
            next(self._aims)(victim.name)
        return victim

    def _restart(self, among: Sequence[AppProcess], number: int) -> None:
        victim = self._victim(among)
        victim.end(number)
        self._lasts(victim, 0, 2)
        victim.start()

    def _freeze(self, among: Sequence[AppProcess]) -> None:
        victim = self._victim(among)
        victim.send_signal(signal.SIGSTOP)
        self._lasts(victim, 1, 6, 15)
        victim.send_signal(signal.SIGCONT)

    def kill_worker(self) -> None:
        self._restart(self._workers, signal.SIGKILL)

    def stop_worker(self) -> None:
        self._restart(self._workers, signal.SIGTERM)

    def freeze_worker(self) -> None:
        self._freeze(self._workers)

    def kill_producer(self) -> None:
        self._restart(self._producers, signal.SIGKILL)

    def freeze_producer(self) -> None:
        self._freeze(self._producers)


class ServerNemesis(Nemesis):
    def __init__(
        self,
        seed: int,
        journal: Journal,
        over: threading.Event,
        servers: Deployment,
        network: Network,
        *,
        may_leave_out: bool,
    ) -> None:
        super().__init__(seed, journal, over)
        # By default, a replica that is behind for two seconds is left out, and nothing is promised about promoting it.
        self._may_leave_out = may_leave_out and len(servers.nodes) > 1
        self._lags_s = (0.2, 0.7, 1.5) if self._may_leave_out else (0.2, 1.5, 6)
        self._servers, self._routes = servers, network.routes
        self.faults = [self.kill_primary, self.freeze_primary, self.flush_scripts]
        self.faults += [self.cut_off, self.lose_replies, self.delay]
        if len(servers.nodes) > 1:
            self.faults += [self.kill_replica, self.planned_failover, self.forced_failover]
        if isinstance(servers, SentinelServers):
            self.faults += [self.lose_sentinel]
        if isinstance(servers, ClusterServers):
            self.faults += [self.move_slot] * 2

    def _recover(self) -> None:
        def on_disk() -> bool:  # a server that was just synchronized has its data in memory only
            infos = [node.info("persistence") for node in self._servers.nodes]
            return all(info["aof_rewrite_in_progress"] == info["aof_rewrite_scheduled"] == "0" for info in infos)

        self._servers.wait(lambda: self._servers.healthy() and on_disk(), "the servers recover", 120)
        self._journal.write("nemesis sees health", primaries=self._servers.primaries)

    def _primary(self) -> Node:
        primary = self._dice.choice(self._servers.primaries)
        self._aim(*WORKERS)
        return primary

    def _kill(self, victim: Node) -> None:
        victim.kill9()
        self._routes[victim.port].reset()
        self._routes[victim.port].held = ()
        self._lasts(victim, 0, 1, 6, 12)
        victim.start()

    def _freeze(self, victim: Node) -> None:
        victim.freeze()
        self._lasts(victim, 1, 6, 12)
        victim.thaw()

    def kill_primary(self) -> None:
        """Kill a primary that has writes which its replica lacks."""
        victim = self._primary()
        self._routes[victim.port].held = ("replication",)
        self._lasts(victim, *self._lags_s)
        self._kill(victim)

    def kill_replica(self) -> None:
        primaries = self._servers.primaries
        self._kill(self._dice.choice([node for node in self._servers.nodes if node not in primaries]))

    def freeze_primary(self) -> None:
        self._freeze(self._primary())

    def lose_sentinel(self) -> None:
        assert isinstance(self._servers, SentinelServers)
        self._dice.choice([self._kill, self._freeze])(self._dice.choice(self._servers.sentinels))

    def flush_scripts(self) -> None:
        with suppress(OSError):  # the primary is being demoted
            self._primary().execute("SCRIPT", "FLUSH")

    def cut_off(self) -> None:
        """Block all traffic of a primary for a while. The held data is then either delivered late or lost."""
        victim = self._primary()
        route = self._routes[victim.port]
        route.held = ("requests", "replies", "replication")
        self._lasts(victim, 1, 6, 12)
        if self._dice.random() < 0.5:
            route.reset()
        route.held = ()

    def lose_replies(self) -> None:
        victim = self._primary()
        route = self._routes[victim.port]
        for _ in range(4):
            route.held = ("replies",)
            self._lasts(victim, 0.1, 0.3)
            route.reset()
            route.held = ()
            self._lasts(victim, 0.05, 0.5)

    def delay(self) -> None:
        victim = self._primary()
        self._routes[victim.port].delay_s = self._dice.choice([0.02, 0.2, 0.8])
        self._lasts(victim, 2, 6)
        self._routes[victim.port].delay_s = 0
        if self._may_leave_out:  # the replica was slow, and a process may try it again only after five seconds
            self._lasts(victim, 5.5)

    def planned_failover(self) -> None:
        assert isinstance(self._servers, ClusterServers | SentinelServers)
        self._servers.fail_over(self._primary())

    def forced_failover(self) -> None:
        """Fail over without coordination, so the old primary accepts writes until it learns of the failover."""
        assert isinstance(self._servers, ClusterServers | SentinelServers)
        self._servers.fail_over(self._primary(), coordinated=False)

    def move_slot(self) -> None:
        assert isinstance(self._servers, ClusterServers)
        queue = self._dice.choice([*QUEUES, *BATCH_QUEUES, "emq"])
        source = self._servers.primary_of(queue)
        target = self._dice.choice([node for node in self._servers.primaries if node is not source])
        move = self._servers.begin_move(queue, target)
        self._lasts(f"{queue} from {source} to {target}", 0, 1, 6)
        move.finish()
        self._servers.wait_replicated()
