"""Names the commands of a run, and chooses the faults to try at each."""

from __future__ import annotations

import math
import re
from collections import Counter

from echomq.protocol.scripts import Script, registered
from support.faults.records import FALLBACKS, TAKEN_ID, Command, Fault, Injection
from support.raw import RawClient

Words = list[bytes]

OBSERVER = "observer"
"""The process whose commands get no faults."""

_RECOVERY = "lapsed_requeue_or_dead"
_ROUTINE_WRITES = {"check_queues", "history_add", _RECOVERY, "take_wakes", "worker_heartbeat"}
"""Workers run these in every scenario. Like writes outside any queue, they get faults in the scenario `routine`."""
_WAKES = {"BLPOP", "LPUSH"}
"""Wakes are only hints, so a server doesn't begin to fall back at one."""

_WRITE_FAULTS = [fault for fault in Fault if fault not in TAKEN_ID + FALLBACKS]
_READ_FAULTS = [Fault.NO_REPLY, Fault.SILENCE, Fault.PAUSE, Fault.LOADING]
_SCRIPTS = {script.sha.encode(): script for script in registered()}
_QUEUE = re.compile(rb"emq:\{(.+?)\}")
_ID = re.compile(rb"JOB\w{11}")


def _script_of(words: Words) -> Script | None:
    return _SCRIPTS.get(words[1]) if words[0] == b"EVALSHA" else None


def name_of(words: Words) -> str:
    return script.name if (script := _script_of(words)) else words[0].decode()


def queue_of(words: Words) -> str:
    found = _QUEUE.search(b" ".join(words[1:4]))
    return found[1].decode() if found else ""


def arguments_of(words: Words) -> Words:
    return words[3 + int(words[2]) :] if words[0].startswith(b"EVAL") else words[1:]


def flags_of(client: RawClient, words: Words) -> set[str]:
    """Return a command's flags as `COMMAND INFO` names them. Those of a script follow from its first line."""
    if not words[0].startswith(b"EVAL"):
        return {flag.decode() for flag in client.execute("COMMAND", "INFO", words[0])[0][2]}
    source = script.source if (script := _script_of(words)) else words[1].decode()
    first_line = source.partition("\n")[0]
    if "no-writes" in first_line:
        return set()
    return {"write"} if "allow-oom" in first_line else {"write", "denyoom"}


def is_routine(command: Command) -> bool:
    """Whether a write is a worker's upkeep, lies outside any queue, or is the dummy write before a `WAIT`."""
    return not command.queue or command.name in _ROUTINE_WRITES or command.name == "EVAL"


def count_changes(client: RawClient) -> bytes:
    return re.search(rb"rdb_changes_since_last_save:(\d+)", client.execute("INFO", "persistence"))[1]


class Survey:
    """Watches a run without a fault, or the rest of a run after its first fault, and lists the faults to try."""

    def __init__(self, client: RawClient, *, wide: bool, after_fault: bool) -> None:
        self._client = client
        self._after_fault = after_fault
        self._changes = count_changes(client)
        self._first_mentions: dict[bytes, Command] = {}
        self._rows: set[bytes] = set()
        self._others_seen: Counter[tuple[str, bool]] = Counter()
        self._injections: list[Injection] = []
        self._queues: set[str] = set()
        self.tries_fallbacks = True
        self.others_per_kind = math.inf if wide else 0
        """How many handshake commands, reads and routine writes get faults, for each process, name and queue."""

    def injections(self) -> tuple[Injection, ...]:
        """Return the faults to try. If the run has used only one queue, losing its writes is like losing all."""
        left_out = FALLBACKS if not self.tries_fallbacks else (Fault.FALL_BACK_QUEUE,) * (len(self._queues) < 2)
        return tuple(injection for injection in self._injections if injection.fault not in left_out)

    def record(self, command: Command, words: Words) -> None:
        """Record a command that has just run."""
        before, self._changes = self._changes, count_changes(self._client)
        has_written = before != self._changes
        taken_ids = [] if self._after_fault else self._taken_ids(command, words)
        if command.process == OBSERVER:
            return
        is_recovery = self._after_fault and command.name == _RECOVERY
        is_work = has_written and (is_recovery or not is_routine(command))
        if not is_work:
            kind = str(command), has_written
            self._others_seen[kind] += 1
            if self._others_seen[kind] > self.others_per_kind:
                return
        faults = self._faults_for(words)
        if is_work and command.name not in _WAKES:
            self._queues.add(command.queue)
            faults += FALLBACKS
        self._injections += [Injection(command, fault) for fault in faults] + taken_ids

    def _faults_for(self, words: Words) -> list[Fault]:
        flags = flags_of(self._client, words)
        faults = _WRITE_FAULTS if "write" in flags else _READ_FAULTS
        impossible = {Fault.OOM: "denyoom" not in flags, Fault.LOADING: "loading" in flags}
        return [fault for fault in faults if not impossible.get(fault)]

    def _taken_ids(self, command: Command, words: Words) -> list[Injection]:
        """Return faults that take the id of each job that the command added, just before it or the id's first use."""
        for job_id in _ID.findall(b" ".join(words)) if command.queue else ():
            self._first_mentions.setdefault(job_id, command)
        added = set(self._client.execute("KEYS", "emq:*:job:JOB" + 11 * "?")) - self._rows
        self._rows |= added
        injections = []
        for row in sorted(added):
            job_id = _ID.search(row)[0]
            first, taken = self._first_mentions.get(job_id, command), (_QUEUE.match(row)[1].decode(), job_id.decode())
            if first.process != OBSERVER:
                injections += [Injection(at, fault, taken) for at in sorted({first, command}) for fault in TAKEN_ID]
        return injections
