"""The pipeline of a connection without the `replicas` option. It asks the server what the rule in `in_sync` needs.

The handshake asks nothing. `INFO` goes along with a write at most once a second, and while there is no replica to wait
for, the other writes take the path of a plain pipeline.
"""

from __future__ import annotations

import time
from collections import deque
from typing import Final

from echomq.protocol.call import Call
from echomq.protocol.errors import LOGGED_OUT, NODE_REFUSALS
from echomq.wire.connector_options import ConnectorOptions
from echomq.wire.fixed_replicas import FixedReplicasPipeline
from echomq.wire.in_sync import LEAST_PATIENCE_S, Check, InSync
from echomq.wire.pipeline import NEVER, PendingCall, Pipeline, S
from echomq.wire.replica_reports import NO_WITNESSES, Witnesses, attached_replicas, cluster_witnesses
from echomq.wire.replicated_calls import CLAIMS, is_replicated, script_name
from echomq.wire.replication import ReplicatedPipeline, too_few
from echomq.wire.resp import Answer, ErrorReply
from echomq.wire.server_choice import primary_finder
from echomq.wire.server_warnings import parse_info
from echomq.wire.url import Target

_DEMOTED: Final = ErrorReply("READONLY it has become a replica")

_by_address: Final[dict[tuple[str, str | None], InSync]] = {}
"""The rule's state for each primary and user. Another user may have other permissions."""
_may_not_list_nodes: Final[set[tuple[str, str | None]]] = set()
"""The primaries and users for which `CLUSTER NODES` was refused. Asking again would only fill the server's ACL log."""


def pipeline_for(target: Target, options: ConnectorOptions) -> Pipeline[S]:
    """Return the pipeline that the `replicas` option asks for."""
    if options.replicas is None:
        return InSyncPipeline(target, options)
    return FixedReplicasPipeline(target, options, options.replicas) if options.replicas else Pipeline()


class InSyncPipeline(ReplicatedPipeline[S]):
    """Waits for the replicas that keep up."""

    _check: Check

    def __init__(self, target: Target, options: ConnectorOptions) -> None:
        super().__init__(target, options)
        self._target = target
        self._rule = _by_address.setdefault((target.address, target.user), InSync())
        self._wait_s = max(options.replica_wait_s, LEAST_PATIENCE_S)

    @property
    def waits_for_replicas(self) -> bool:
        return self._rule.wanted > 0 and time.monotonic() >= self._rule.idle_until()

    @property
    def _may_ask_cluster(self) -> bool:
        return bool(self._target.cluster_role) and (self._address, self._target.user) not in _may_not_list_nodes

    def _take_and_ask(self, unsent: deque[PendingCall[S]]) -> bytes:
        until = float("inf") if self.replica else self._rule.idle_until()  # a replica is only read
        if time.monotonic() < until and not (self._held or self._questions):
            self.bare_until, self._overdue = until, None
            return self.take(unsent, bare=True)
        self.bare_until = NEVER
        return super()._take_and_ask(unsent)

    def _asks_after(self, call: Call[object]) -> bool:
        # Where no replica is known, a claim gets its check at once, so that it never needs a second round trip.
        return is_replicated(call) or (script_name(call) in CLAIMS and not self._rule.wanted)

    def _ask(self, behind: PendingCall[S], seconds: float) -> bytes:
        self._check = check = self._rule.next_check(self._asked_at)
        data = self._ask_to_wait(behind, check.replicas, min(seconds, check.seconds)) if check.replicas else b""
        if check.reads:
            data += self._ask_for(behind, "INFO", "replication")
        if check.needs_witnesses and self._may_ask_cluster:
            data += self._ask_for(behind, "TIME") + self._ask_for(behind, "CLUSTER", "NODES")
        return data

    def _on_answers(self, answers: list[Answer]) -> list[PendingCall[S]]:
        check, rule = self._check, self._rule
        confirmed = answers.pop(0) if check.replicas else 0
        if not isinstance(confirmed, int):
            return self._on_error(confirmed)
        if self._overdue is not None:  # the dummy write was refused
            return self._on_error(self._overdue)
        if check.reads:
            listing, *others = answers
            info = parse_info(listing)
            if isinstance(listing, ErrorReply) or info.get("role") == "slave":
                return self._on_error(_DEMOTED if info else listing)
            rule.read(check, attached_replicas(info), self._witnesses(others))
        if check.replicas:
            if self._failed_writes:
                return []
            rule.record_wait(check, confirmed, max(self._written_at, check.began), time.monotonic())
        return [*self._held] if confirmed >= rule.wanted else self._on_unconfirmed(confirmed)

    def _on_error(self, answer: Answer) -> list[PendingCall[S]]:
        if self._cannot_wait(answer):
            self._rule.record_refusal(time.monotonic())
            self._overdue, self._failed_writes = None, 0
            return [*self._held]
        if self._held:
            self._break(answer)
        return []

    def _witnesses(self, answers: list[Answer]) -> Witnesses:
        if self._target.service is not None:
            return primary_finder(self._target.service).witnesses_of(self._target)
        if any(map(self._cannot_wait, answers)):
            _may_not_list_nodes.add((self._address, self._target.user))
        if self._may_ask_cluster:
            return cluster_witnesses(self._check.began, *answers) if answers else Witnesses()
        return NO_WITNESSES

    def _cannot_wait(self, answer: Answer) -> bool:
        # Each provider has its own words for a command that it withholds, so any error counts that isn't known to pass.
        return isinstance(answer, ErrorReply) and answer.refusal not in NODE_REFUSALS | LOGGED_OUT

    def _patience_s(self, call: Call[object]) -> float:  # noqa: ARG002  (every call outlasts a replica's leaving)
        return self._wait_s

    def _is_out_of_patience(self) -> bool:
        return self._rule.suspected_s >= self._wait_s

    def _why_unconfirmed(self, call: Call[object], answer: Answer) -> str:
        why = too_few(call, answer, self._rule.wanted)
        if not self._rule.may_be_split:
            return why
        witnesses = "of the cluster's primaries" if self._target.cluster_role else "Sentinels"
        return f"{why}; the network may be split, as too few {witnesses} answer (?replicas=0 accepts that risk)"
