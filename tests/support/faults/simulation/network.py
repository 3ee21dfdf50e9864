"""Carries commands from the simulated sockets to the server, and injects the faults."""

from __future__ import annotations

import math
import random
import zlib
from collections.abc import Callable
from socket import socket

import hiredis

from support.colliding_proxy import store_other_job
from support.faults.leftovers import job_contents
from support.faults.records import FALLBACKS, Command, Fault, Injection, Request
from support.faults.simulation import scheduler
from support.faults.simulation.commands import Survey, Words, arguments_of, count_changes, flags_of, name_of, queue_of
from support.faults.simulation.replica import LAG_S, LaggingReplica
from support.faults.simulation.scheduler import Process, call_later
from support.faults.simulation.sockets import Socket
from support.faults.simulation.stepped_server import SteppedServer

_FREEZE_S = 45
"""Longer than a lease."""
_LATE_S = 1.2
_CUT_OFF_S = 2
"""Long enough for another worker to reconnect first."""
_AFTERMATH_S = 1.5
"""How long a run continues after its fault has ended, so that delayed effects can appear."""
_LATENCY_S = 0.00025
_LATENCY_AFTER_FAILOVER_S = 0.02
"""Workers poll without pause for a moment after a reconnect, which at the usual latency doubles the cost of a run."""
_SEEDED_LATENCIES_S = (0.0001, 0.0005, 0.002, 0.008)
_READONLY = b"-READONLY You can't write against a read only replica.\r\n"
_LOADING = b"-LOADING Redis is loading the dataset in memory\r\n"
_HAS_REPLICA = b"role:master\r\nslave0:ip=a,port=1,state=online,offset=9,lag=0\r\nrepl_backlog_active:1"


class Link:
    """The path between one simulated socket and its real connection."""

    def __init__(self, network: Network, client: Socket, latency_s: float) -> None:
        self.process, self.client, self.latency_s = scheduler.current_process(), client, latency_s
        self.connection: socket | None = network.server.connect(self.reply)
        self.drops_replies = False
        self.held: list[Words] | None = None
        """The requests that the link is holding back, or None if it is forwarding them."""
        self.on_client_close: Callable[[], None] = self.close
        self.is_blocked = False
        self.is_ahead_of_replica = False
        self.waits_until_us = 0
        self._network = network
        self._reader = hiredis.Reader()

    def deliver(self, data: bytes) -> None:
        self._reader.feed(data)
        call_later(self.latency_s, self._network.receive, self, list(iter(self._reader.gets, False)))

    def peer_closed(self) -> None:
        call_later(self.latency_s, lambda: self.on_client_close())

    def reply(self, data: bytes) -> None:
        self.is_blocked = False
        self._network.trace("      %s %s %.200r", self.process.name, "misses" if self.drops_replies else "gets", data)
        if not self.drops_replies:
            call_later(self.latency_s, self.client.deliver, data)

    def close(self) -> None:
        if self.connection is not None:
            self._network.server.disconnect(self.connection)
            self.connection = None
            call_later(self.latency_s, self.client.peer_closed)


class Network:
    def __init__(self, server: SteppedServer, request: Request, on_kill: Callable[[Process], None]) -> None:
        self.server, self._request = server, request
        self.to_inject = request.faults
        self.survey: Survey | None = None
        self._begin_survey()
        self.replica: LaggingReplica | None = None
        """The replica that has fallen behind, also after it has taken over."""
        self.checksum = 0
        self.has_killed = False
        self.disturbed_until = 0.0
        self.other_job: list[object] | None = None
        """What was stored under the taken id."""
        self._verbose, self._on_kill = request.verbose, on_kill
        self._random = random.Random(request.seed) if request.seed else None
        self._links: list[Link] = []
        self._count = 0
        self._worker_latency_s = _LATENCY_S
        self._cut_off_until: dict[Process, float] = {}

    def _begin_survey(self) -> None:
        request = self._request
        if not (request.injection or self.to_inject):
            self.survey = Survey(self.server.client, wide=request.wide, after_fault=bool(request.first))

    def move_workers_away(self, round_trip_ms: float) -> None:
        """Put the workers' new connections at a distance from the server. Such a run lists no faults to try."""
        self._worker_latency_s, self.survey = round_trip_ms / 2_000, None

    def trace(self, template: str, *values: object) -> None:
        if self._verbose:
            print(f"{scheduler.now():10.6f}", template % values, flush=True)

    def accept(self, client: Socket) -> Link:
        latency_s = self._worker_latency_s if scheduler.current_process().name.startswith("worker") else _LATENCY_S
        if self.replica and not self.replica.is_behind:
            latency_s = _LATENCY_AFTER_FAILOVER_S
        link = Link(self, client, self._random.choice(_SEEDED_LATENCIES_S) if self._random else latency_s)
        self._links.append(link)
        if scheduler.now() < self._cut_off_until.get(link.process, 0):
            link.close()
        return link

    def _kill(self, process: Process) -> None:
        process.is_killed = self.has_killed = True
        for link in self._links:
            if link.process is process:
                link.client.close()
        self._on_kill(process)

    def receive(self, link: Link, batch: list[Words]) -> None:
        """Handle the commands of one write."""
        if link.held is not None:
            link.held += batch
        elif link.connection is not None:
            commands = [self._number(link, words) for words in batch]
            if self.survey:
                for command, words in zip(commands, batch, strict=True):
                    self._execute(link, [words])
                    self.survey.record(command, words)
                self.server.finish_step()
            elif self.to_inject and self.to_inject[0].command in commands:
                injection = self.to_inject.pop(0)
                at = commands.index(injection.command)
                self._forward(link, batch[:at])
                self.trace("FAULT %s, %s", injection, injection.command)
                if injection.fault in FALLBACKS:
                    self._fall_behind(link, injection)
                    self._forward_unreplicated(link, commands[at:], batch[at:])
                else:
                    self._inject(link, batch[at:], injection)
                self._begin_survey()
            elif self.replica and self.replica.is_behind:
                self._forward_unreplicated(link, commands, batch)
            else:
                self._forward(link, batch)

    def _number(self, link: Link, words: Words) -> Command:
        sender = link.process.name
        self._count += 1
        self.checksum = zlib.crc32(b" ".join([b"%d" % scheduler.now_us, sender.encode(), *words]), self.checksum)
        command = Command(self._count, sender, name_of(words), queue_of(words), self.checksum)
        if self._verbose:
            self.trace("%5d %s %.200r", command.number, command, b" ".join(word[:60] for word in arguments_of(words)))
        return command

    def _forward(self, link: Link, batch: list[Words]) -> None:
        self._execute(link, batch)
        self.server.finish_step()

    def _execute(self, link: Link, batch: list[Words]) -> None:
        batch = [words for words in batch if not self._imitates_replica(link, words)]
        self.server.execute(link.connection, batch)
        for words in batch:
            if words[0] == b"BLPOP":
                # The server rounds the timeout, so check at the start of each millisecond in which it may end.
                link.is_blocked, end_ms = True, scheduler.now_us // 1_000 + round(float(words[-1]) * 1_000)
                for at_ms in range(end_ms, end_ms + 3):
                    scheduler.call_at(at_ms * 1_000, self._check_timeout, link)

    def _imitates_replica(self, link: Link, words: Words) -> bool:
        """Answer a command about replicas, and return whether it is one. Such commands always end a write."""
        if words[0] == b"WAIT":
            link.waits_until_us = scheduler.now_us + int(words[2]) * 1_000 * link.is_ahead_of_replica
            reply = b":0\r\n" if link.is_ahead_of_replica else b":1\r\n"
        elif words == [b"INFO", b"replication"] and self._request.replicas:
            reply = b"$%d\r\n%b\r\n" % (len(_HAS_REPLICA), _HAS_REPLICA)
        else:
            return False
        scheduler.call_at(max(link.waits_until_us, scheduler.now_us), lambda: link.connection and link.reply(reply))
        return True

    def _check_timeout(self, link: Link) -> None:
        if link.is_blocked:
            self.server.ping()
            self.server.finish_step()

    def _fall_behind(self, link: Link, injection: Injection) -> None:
        self.replica, self.disturbed_until = LaggingReplica(self.server.client, injection), math.inf
        call_later(LAG_S, self._fail_over, link.process if injection.fault is Fault.FALL_BACK_AWAY else None)

    def _forward_unreplicated(self, link: Link, commands: list[Command], batch: list[Words]) -> None:
        """Run commands while the replica is behind. If it has missed enough, it takes over just after their replies."""
        replica, client = self.replica, self.server.client
        for command, words in zip(commands, batch, strict=True):
            before = count_changes(client)
            self._execute(link, [words])
            if replica.would_miss(command):
                if has_written := before != count_changes(client):
                    replica.miss(command)
                # On a cluster, each primary would get its own `WAIT`, after a dummy write.
                link.is_ahead_of_replica |= has_written or any(each[0] == b"WAIT" for each in batch)
        self.server.finish_step()
        if replica.has_missed_enough:
            call_later(1.5 * link.latency_s, self._fail_over, None)

    def _fail_over(self, to_cut_off: Process | None) -> None:
        if self.replica.is_behind:
            self.trace("FAILOVER, which loses %s", ", ".join(map(str, self.replica.missed)))
            for link in self._links:
                link.close()
            self.replica.take_over()
            self.disturbed_until = scheduler.now() + _AFTERMATH_S
            if to_cut_off:
                self._cut_off_until[to_cut_off] = scheduler.now() + _CUT_OFF_S
                self.disturbed_until += _CUT_OFF_S

    def _inject(self, link: Link, batch: list[Words], injection: Injection) -> None:
        """Apply the fault to the first command. The others were written together with it."""
        fault = injection.fault
        if fault in (Fault.NO_REPLY, Fault.SILENCE, Fault.AWAY, Fault.DIE_AFTER):
            link.drops_replies = True
            self._forward(link, batch)
        match fault:
            case Fault.NO_REQUEST | Fault.NO_REPLY:
                link.close()
            case Fault.DIE_BEFORE | Fault.DIE_AFTER:
                link.close()
                self._kill(link.process)
            case Fault.AWAY:
                link.close()
                self._freeze(link.process)
            case Fault.PAUSE:
                link.held = batch
                self._freeze(link.process)
                call_later(_FREEZE_S - 2 * link.latency_s, self._release, link)
            case Fault.SILENCE | Fault.LATE:
                link.held, link.drops_replies, self.disturbed_until = batch, True, math.inf
                link.on_client_close = lambda: call_later(_LATE_S, self._end_silence, link, fault)
            case Fault.OOM:
                self.server.client.execute("CONFIG", "SET", "maxmemory", 1)
                self._forward(link, batch[:1])
                self.server.client.execute("CONFIG", "SET", "maxmemory", 0)
                self._forward(link, batch[1:])
            case Fault.READONLY | Fault.LOADING:
                self._refuse(link, batch, fault)
            case Fault.ID_WAITING | Fault.ID_COMPLETED:
                store_other_job(self.server.client, *injection.taken, fault.removeprefix("id_"))
                self.other_job = job_contents(self.server.client, *injection.taken)
                self._forward(link, batch)

    def _refuse(self, link: Link, batch: list[Words], fault: Fault) -> None:
        for words in batch:
            flags = flags_of(self.server.client, words)
            if fault is Fault.READONLY and "write" in flags:
                link.reply(_READONLY)
            elif fault is Fault.LOADING and "loading" not in flags:
                link.reply(_LOADING)
            else:
                self._forward(link, [words])

    def _freeze(self, process: Process) -> None:
        process.frozen_until_us = scheduler.now_us + _FREEZE_S * 1_000_000
        self.disturbed_until = scheduler.now() + _FREEZE_S + _AFTERMATH_S

    def _release(self, link: Link) -> None:
        held, link.held = link.held, None
        self.receive(link, held)

    def _end_silence(self, link: Link, fault: Fault) -> None:
        if fault is Fault.LATE:
            self._release(link)
        link.close()
        self.disturbed_until = scheduler.now() + _AFTERMATH_S
