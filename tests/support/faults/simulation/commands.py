"""Names the commands of a run, and chooses the faults to try at each."""

from __future__ import annotations

import math
import re
from collections import Counter

from echomq.protocol.scripts import Script, registered
from support.faults.records import TAKEN_ID, Command, Fault, Injection
from support.raw import RawClient

Words = list[bytes]

OBSERVER = "observer"
"""The process whose commands get no faults."""

_ROUTINE_WRITES = {"check_queues", "history_add", "lapsed_requeue_or_dead", "take_wakes", "worker_heartbeat"}
"""Workers run these in every scenario. Like writes outside any queue, they get faults in the scenario `routine`."""

_WRITE_FAULTS = [fault for fault in Fault if fault not in TAKEN_ID]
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


class Survey:
    """Watches a run without a fault, and lists the faults to try."""

    def __init__(self, client: RawClient, *, wide: bool) -> None:
        self._client = client
        self._changes = self._count_changes()
        self._first_mentions: dict[bytes, Command] = {}
        self._rows: set[bytes] = set()
        self._others_seen: Counter[tuple[str, bool]] = Counter()
        self.injections: list[Injection] = []
        self.others_per_kind = math.inf if wide else 0
        """How many handshake commands, reads and routine writes get faults, for each process, name and queue."""

    def record(self, command: Command, words: Words) -> None:
        """Record a command that has just run."""
        before, self._changes = self._changes, self._count_changes()
        has_written = before != self._changes
        taken_ids = self._taken_ids(command, words)
        if command.process == OBSERVER:
            return
        if not has_written or not command.queue or command.name in _ROUTINE_WRITES:
            kind = str(command), has_written
            self._others_seen[kind] += 1
            if self._others_seen[kind] > self.others_per_kind:
                return
        self.injections += [Injection(command, fault) for fault in self._faults_for(words)] + taken_ids

    def _count_changes(self) -> bytes:
        return re.search(rb"rdb_changes_since_last_save:(\d+)", self._client.execute("INFO", "persistence"))[1]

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
