"""`replicas=n`: a write waits for n replicas, and fails if they don't confirm it in time."""

from __future__ import annotations

import logging
from typing import Final

from echomq.helpers.text import counted
from echomq.protocol.call import Call
from echomq.protocol.errors import DENIED, UNKNOWN
from echomq.wire.call_kinds import WRITE_CHECK
from echomq.wire.connector_options import ConnectorOptions
from echomq.wire.handshake import Handshake, SendCommands
from echomq.wire.outage import Outage
from echomq.wire.pipeline import NEVER, PendingCall, S
from echomq.wire.replica_reports import attached_replicas
from echomq.wire.replicated_calls import REPEATED_BY_WORKERS, script_name
from echomq.wire.replication import ReplicatedPipeline, too_few
from echomq.wire.resp import Answer, ErrorReply, raw
from echomq.wire.server_warnings import parse_info
from echomq.wire.url import Service, Target

_log: Final = logging.getLogger("echomq")


class ReplicaState:
    """What a process knows about the replicas of one server, or of one service of Sentinels."""

    seen: bool = False
    """Whether the server may ever have had a replica. If not, waiting would only delay the error."""
    warned: bool = False
    outage: Outage | None = None
    asked_at: float = NEVER
    """When the oldest unanswered `WAIT` was sent. Its connection may have been lost in a failover."""


_by_address: Final[dict[tuple[Service | str, int], ReplicaState]] = {}


class FixedReplicasPipeline(ReplicatedPipeline[S]):
    """The pipeline of a connection with `replicas=n`."""

    def __init__(self, target: Target, options: ConnectorOptions, replicas: int) -> None:
        super().__init__(target, options)
        self._replicas = replicas
        self._state = _by_address.setdefault((target.service or target.address, replicas), ReplicaState())
        self._unconfirmed_since = 0.0

    def around(self, steps: Handshake) -> Handshake:
        """Run the handshake, then warn once if the server has more replicas than the `replicas` option waits for."""
        terms = yield from steps
        (answer,) = yield SendCommands((raw("INFO", "replication"),))
        info, state = parse_info(answer), self._state
        state.seen |= info.get("repl_backlog_active") != "0"
        if (online := attached_replicas(info).online) > self._replicas and not state.warned:
            state.warned = True
            _log.warning(
                "%s has %s, but replicas=%d: a failover may promote a replica that lacks confirmed jobs; "
                "set replicas=%d, since any replica can confirm a send, even one that is never promoted",
                self._address,
                counted(online, "replica"),
                self._replicas,
                online,
            )
        return terms

    def _ask(self, behind: PendingCall[S], seconds: float) -> bytes:
        # A send that is repeated after a failover has already waited, so it doesn't get its whole patience again.
        asked_at = self._state.asked_at
        may_be_repeat = self._asked_at - asked_at < self._options.longest_call_s
        self._state.asked_at = self._unconfirmed_since = asked_at if may_be_repeat else self._asked_at
        return self._ask_to_wait(behind, self._replicas, seconds)

    def _on_answers(self, answers: list[Answer]) -> list[PendingCall[S]]:
        self._state.asked_at = NEVER
        if not self._held or (self._failed_writes and self._overdue is None):
            return []
        answer = self._overdue or answers[0]
        if isinstance(answer, int) and answer >= self._replicas:
            self._state.seen, self._state.outage = True, None
            return [*self._held]
        if not (isinstance(answer, int) or self._cannot_wait(answer)):
            self._break(answer)
            return []
        return self._on_unconfirmed(answer)

    def _cannot_wait(self, answer: Answer) -> bool:
        return isinstance(answer, ErrorReply) and answer.refusal in DENIED | UNKNOWN

    def _patience_s(self, call: Call[object]) -> float:
        is_brief = script_name(call) in REPEATED_BY_WORKERS or call.verb == WRITE_CHECK
        return 0.0 if is_brief else self._options.replica_wait_s

    def _is_late(self, entry: PendingCall[S], answer: Answer) -> bool:
        return not self._state.seen or super()._is_late(entry, answer)

    def _is_out_of_patience(self) -> bool:
        # `replica_patience` counts from when the replicas first fell behind, not from when each call was sent.
        # In a failover, the wait for a connection to the new primary comes on top, so a send can take twice as long.
        outage = self._state.outage = self._state.outage or Outage()
        outage.record_failure(self._unconfirmed_since)
        return outage.lasted_s() >= self._options.replica_wait_s

    def _why_unconfirmed(self, call: Call[object], answer: Answer) -> str:
        if isinstance(answer, ErrorReply):
            return f"replicas={self._replicas} needs the commands EVAL and WAIT ({answer.text})"
        if not self._state.seen:
            return f"that server has no replicas: add {self._replicas}, or remove replicas={self._replicas}"
        return too_few(call, answer, self._replicas)
