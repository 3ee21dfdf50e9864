"""Errors for invalid input, for refusals by the server and for connection failures (protocol §11).

Only this module parses the text of an error reply or of a dead job's reason. All other code calls its functions.
"""

from __future__ import annotations

import re
from enum import Enum
from functools import cache
from typing import Final

from echomq.helpers.text import cut
from echomq.identity.errors import EchoMQError, IdError, InvalidInputError

__all__ = [
    "ConnectError",
    "DisconnectedError",
    "EchoMQError",
    "EmbeddedServerError",
    "FenceError",
    "IdError",
    "InvalidInputError",
    "JobCancelledError",
    "KindError",
    "LockedError",
    "NativeMissingError",
    "OverloadedError",
    "PayloadTooLargeError",
    "QueueNameError",
    "RateError",
    "ReplicationError",
    "ServerError",
    "ServerFullError",
    "StaleTokenError",
    "StateError",
    "UnexpectedReplyError",
    "WireError",
    "from_reply",
]


class Refusal(Enum):
    """Why a server refused a call. Each value is a regex for the start of the error reply; the first match wins."""

    NOT_DEAD = r"EMQSTATE not dead$"
    NO_FLOW_COPY = r"EMQSTATE flow add \S+ has no copy$"
    FLOW_ID_TAKEN = r"EMQSTATE flow add (\S+) "
    FLOW_HELD = r"EMQSTATE flow held by (.+)"
    """Another job has the deduplication key or the id of the flow's root.

    The reply ends with that job's function name, if it is a different function.
    """
    LEFT_TO_SCRIPT = r"EMQSTATE .* not native$"
    """The native command declines a call that only the script can handle."""
    OTHER_RULE = "EMQ"

    MOVED = r"MOVED (\d+ \S+)"
    ASK = "ASK "
    TRY_AGAIN = "TRYAGAIN "
    CLUSTER_DOWN = "CLUSTERDOWN The cluster is down"
    SLOT_DOWN = "CLUSTERDOWN "
    CROSS_SLOT = ".*CROSSSLOT"
    HELD_BACK = "not sent, because the node refused a call for another slot"
    """The call was not sent, because its cluster node refused a call for another hash slot.

    The server never sends this reply. The client's pipeline for the node creates it and passes it to the cluster
    router.
    """
    REPLICA = "READONLY|ERR WAIT cannot be used with"
    PRIMARY_DOWN = "MASTERDOWN"
    UNBLOCKED = "UNBLOCKED "
    LOADING = "LOADING "
    WRITES_WAIT = "(?:BUSY|MISCONF|NOREPLICAS) "
    """The server can't accept writes for now: it is busy with a script, can't save to disk, or has too few replicas."""
    FULL = "OOM"
    NO_SCRIPT = "NOSCRIPT"

    NO_PASSWORD = "NOAUTH"  # noqa: S105  (a reply)
    WRONG_PASSWORD = "WRONGPASS"  # noqa: S105  (a reply)
    UNAUTHENTICATED = "ERR Protocol error: unauthenticated"
    BAD_PROTOCOL = "NOPROTO|ERR Protocol"
    TOO_MANY_CLIENTS = "ERR max (?:number of clients|concurrent connections)"
    NATIVE_DENIED = r"NOPERM.*?'((?i:emq)\.\w+)'"
    OTHER_DENIED = "NOPERM"
    DENIED_IN_SCRIPT = ".*(?:ACL failure in script|The user executing the script can't)"
    NATIVE_UNKNOWN = r"ERR unknown command 'EMQ\."
    OTHER_UNKNOWN = "(?i:ERR unknown (?:sub)?command)"
    INVALID = "ERR .*script:|WRONGTYPE "
    """A script has raised an error, or a key has the wrong type."""
    OTHER_ERROR = "ERR "
    """Any other `ERR` reply: the call may be invalid, or a hosting provider's proxy may have failed briefly."""
    OTHER = ""


NOT_HERE: Final = frozenset({Refusal.REPLICA, Refusal.UNBLOCKED, Refusal.PRIMARY_DOWN, Refusal.MOVED})
"""The refusals which mean that the server is no longer the primary, so the client must reconnect."""
NOT_NOW: Final = frozenset({Refusal.LOADING, Refusal.WRITES_WAIT, Refusal.CLUSTER_DOWN})
"""The refusals which mean that the server is temporarily unavailable, so the client retries on the same server."""
LOGGED_OUT: Final = frozenset({Refusal.NO_PASSWORD, Refusal.UNAUTHENTICATED})
"""The refusals which mean that the connection's auth token has expired, so the client must reconnect."""
HALF_MOVED: Final = frozenset({Refusal.ASK, Refusal.TRY_AGAIN})
"""The refusals which mean that the call's hash slot is migrating, so the client retries on the same node."""
UNSERVED: Final = frozenset({Refusal.CLUSTER_DOWN, Refusal.SLOT_DOWN})
"""The refusals which mean that no node of the cluster currently serves the call's hash slot."""
NODE_REFUSALS: Final = NOT_HERE | NOT_NOW | HALF_MOVED | UNSERVED
"""All the refusals that the cluster router handles."""
DENIED: Final = frozenset({Refusal.NATIVE_DENIED, Refusal.OTHER_DENIED})
"""The refusals which mean that the server's ACL forbids the command, or its key or channel."""
UNKNOWN: Final = frozenset({Refusal.NATIVE_UNKNOWN, Refusal.OTHER_UNKNOWN})
"""The refusals which mean that the server has no such command."""
FINAL: Final = UNKNOWN | {
    Refusal.NOT_DEAD,
    Refusal.NO_FLOW_COPY,
    Refusal.FLOW_ID_TAKEN,
    Refusal.LEFT_TO_SCRIPT,
    Refusal.OTHER_RULE,
    Refusal.FLOW_HELD,
    Refusal.CROSS_SLOT,
    Refusal.DENIED_IN_SCRIPT,
    Refusal.BAD_PROTOCOL,
    Refusal.INVALID,
}
"""The refusals which mean that the call itself is at fault, so that sending it again cannot help."""
_TEMPORARY: Final = NOT_NOW | HALF_MOVED | UNSERVED | {Refusal.PRIMARY_DOWN}


class QueueNameError(InvalidInputError):
    """A queue's name is not valid. The message says which rule it breaks."""


class PayloadTooLargeError(InvalidInputError):
    """The encoded job exceeds the app's `max_payload`, or the longest string that the server accepts."""


class JobCancelledError(EchoMQError):
    """Ends a job as cancelled. A `CancelToken` raises it in the handler of a low-level `Consumer`."""


class ServerError(EchoMQError):
    """The server refused a call, and nothing was written. `reply` is the server's full error text."""

    def __init__(self, message: str, *, reply: str) -> None:
        super().__init__(message)
        self.reply = reply

    @property
    def passes(self) -> bool:
        """Whether the error is temporary: the server is loading or busy, can't write, or can't serve the hash slot."""
        return refusal_of(self) in _TEMPORARY


class KindError(ServerError):
    """The id is not a job id. The server's reply begins with `EMQKIND`."""


class StaleTokenError(ServerError):
    """The job was claimed again, or no longer exists. The server's reply begins with `EMQSTALE`."""


class LockedError(ServerError):
    """A worker is running the job. The server's reply begins with `EMQLOCK`."""


class StateError(ServerError):
    """The job, or the queue, is in the wrong state for this call. The server's reply begins with `EMQSTATE`."""


class RateError(ServerError):
    """The queue has reached its concurrency limit. The server's reply begins with `EMQRATE`."""


class ServerFullError(ServerError):
    """The server is at `maxmemory` and refused to add data."""


class UnexpectedReplyError(ServerError):
    """The server's reply has the wrong shape, because of another client's script or a bug."""


class WireError(EchoMQError):
    """The call got no answer because of a problem with the socket, the server or the connector."""


class ConnectError(WireError):
    """No connection could be made, or the server refused the handshake."""


class NativeMissingError(ConnectError):
    """The app or connector requires the native module, with `wire=6`, and the server does not have it."""


class DisconnectedError(WireError):
    """The server is down, or the connection was lost before the answer came.

    `sent` tells whether the call may have run on the server.
    """

    def __init__(self, message: str, *, sent: bool) -> None:
        super().__init__(message)
        self.sent = sent


class ReplicationError(DisconnectedError):
    """The call ran on the primary, but too few replicas confirmed it, so a failover may undo it.

    `id` is the id of the job, if the call was about one.
    """

    def __init__(self, message: str, job_id: str | None = None) -> None:
        super().__init__(message, sent=True)
        self.id = job_id


class OverloadedError(WireError):
    """More calls than `max_pending` wait on one connector; the call was not sent."""


class FenceError(WireError):
    """The server holds data of another version of the protocol. `theirs` is that version, and `ours` this client's."""

    def __init__(self, message: str, *, ours: str, theirs: str) -> None:
        super().__init__(message)
        self.ours = ours
        self.theirs = theirs


class EmbeddedServerError(ConnectError):
    """The embedded server cannot be started, reached or read."""


_CLASSES: dict[str, type[ServerError]] = {
    "EMQKIND": KindError,
    "EMQSTALE": StaleTokenError,
    "EMQLOCK": LockedError,
    "EMQSTATE": StateError,
    "EMQRATE": RateError,
    "OOM": ServerFullError,
}

OVERLAP_ADVICE: Final = (
    "a schedule with overlap or after_end has one run at a time: retry again when that run has ended, "
    "and pause the schedule meanwhile if it is never idle"
)
_ADVICE: dict[str, str] = {
    "is an unfinished run of its schedule": OVERLAP_ADVICE,
    "token mismatch": "the job has since been claimed again, and the worker that now holds it will record its outcome",
    "write lost": "the server has lost what this run recorded earlier, as in a failover: let the job start again",
    "job gone": "the job no longer exists: it was completed or removed",
    "not active": "the job is not active: its lease expired, or another client changed its state",
    "not scheduled": "the job is not scheduled for later",
    "not dead": "only a dead job can be retried",
    "is a deleted child": "the job would wait forever for that child, so it stays dead: remove it, and send a new flow",
    "has taken its own id": "that job replaces this one, so a retry would do the work twice",
    "has no copy": "on every try, the flow's first parts expired or were deleted before the rest arrived: add it again",
    "memo is full": (
        "the job has reached its limit on the number or size of recorded values: record fewer or smaller values"
    ),
    "not paused": "queue {subject!r} is not paused: pause it, then try again",
    "active jobs present": (
        "queue {subject!r} has active jobs: wait until they have finished, or use force, which discards their work"
    ),
    "job is locked": "a worker is running the job: cancel it, or wait until it has finished, then try again",
    "at concurrency ceiling": (
        "queue {subject!r} is at its concurrency limit: try again when a job has finished, or raise the limit"
    ),
    "must be JOB-namespaced": "pass a job id, which begins with JOB",
    "not of this flow": (
        "the child's id belongs to another job, whose outcome would never reach this parent; nothing was written: use "
        "another id for the child, or remove that job or wait for it to finish"
    ),
    "not a parent": (
        "the parent's id belongs to another job, which has no children; nothing was written: use another id for the "
        "parent, or remove that job or wait for it to finish"
    ),
    "has other children": (
        "the parent's id belongs to a job that was added with different children; nothing was written: use another id "
        "for the parent, or repeat the flow with its original ids"
    ),
}
MOVING_SLOT_ADVICE: Final = (
    "the hash slot is moving to another node, and its queues stop until all their keys have moved; if the move was "
    "interrupted, stop all workers and senders of those queues, and only then run valkey-cli --cluster fix"
)
"""`--cluster fix` lets a node serve the slot before it has all keys. A claim then drops the jobs that lack a row."""
_NO_ROOM_FOR_SIGNAL: Final = (
    "job {subject} has no room for this signal: its steps and signals have reached their limit in number or size; "
    "send a smaller value, such as the id of data that is stored elsewhere, or use fewer steps and signals"
)


def copy_of(error: EchoMQError) -> EchoMQError:
    """Copy an error, so that a note added by one caller is not seen by the others."""
    copy = type(error).__new__(type(error), *error.args)
    copy.__dict__.update(error.__dict__)
    copy.__cause__ = error.__cause__
    return copy


@cache
def _patterns() -> tuple[tuple[Refusal, re.Pattern[str]], ...]:
    return tuple((refusal, re.compile(refusal.value)) for refusal in Refusal)


def decode_refusal(text: str) -> tuple[Refusal, str]:
    """Return the kind of an error reply, and the job, command or address that its pattern captures, if any."""
    kind, found = next((kind, found) for kind, pattern in _patterns() if (found := pattern.match(text)))
    return kind, found[1] if found.lastindex else ""


def refusal_of(outcome: object) -> Refusal | None:
    """Return why the server refused a call, or None if `outcome` is a result or another error."""
    return decode_refusal(outcome.reply)[0] if isinstance(outcome, ServerError) else None


def is_lost_write(error: StaleTokenError) -> bool:
    """Return whether a run was refused because the server has lost one of its earlier writes (protocol §15)."""
    return error.reply.endswith("write lost")


def without_arguments(text: str) -> str:
    """Strip the command arguments that an old server quotes in an error reply, because they may include a password."""
    return text.partition(", with args")[0]


def without_not_sent(error: DisconnectedError) -> str:
    """Return the error's message without its "not sent" prefix.

    The prefix would mislead if the call is part of an operation whose other calls were sent.
    """
    return re.sub(r"^.*?not sent[:,] ", "", str(error))


def from_reply(text: str, *, verb: str, subject: str = "", token: str = "") -> ServerError:
    """Build the typed error for a server's error text (protocol §11); an unknown prefix gives a plain `ServerError`.

    `subject` is the job or queue that the call was about, and `token` the token it sent.
    """
    kind = _CLASSES.get(text.split(" ", 1)[0], ServerError)
    if verb == "signal" and text.endswith("memo is full"):  # the sender of a signal doesn't know the term "memo"
        return kind(_NO_ROOM_FOR_SIGNAL.format(subject=subject), reply=text)
    where = f"{verb} {subject}".strip()
    token_note = f" (token {token})" if token else ""
    advice = next((a.format(subject=subject) for ending, a in _ADVICE.items() if text.endswith(ending)), "")
    refusal, named = decode_refusal(text)
    if refusal is Refusal.NATIVE_UNKNOWN:
        advice = (
            "the server no longer has the native module: connect with wire='auto' or wire=4, or load the module again"
        )
    if refusal is Refusal.NATIVE_DENIED:
        advice = f"grant the user +{named} (ACL SETUSER), or connect with wire='auto' or wire=4"
    if refusal in HALF_MOVED:
        advice = MOVING_SLOT_ADVICE
    if kind is ServerFullError:
        advice = (
            "the server is at maxmemory: give it more memory, "
            "or delete the results, dead jobs or waiting jobs that fill it (see echomq memory)"
        )
    tail = f"; {advice}" if advice else ""
    return kind(f"{where}{token_note}: {text}{tail}", reply=text)


# The beginnings of stored errors that code matches. Scripts, workers of other releases and users' filters match them
# too, so their text can never change.
CANCELLED: Final = "cancelled"
EXPIRED: Final = "expired: "
STALLED: Final = "stalled"
DISCARDED: Final = "discarded: "
PROCESS_DIED: Final = "its process "
CHILD_FAILED: Final = "child {} failed: "

ID_TAKEN: Final = "another job took its id"
"""The error that a parent records for a child that could not be added. `tell_parent.lua` has the same text."""


def is_cancellation(reason: str | None) -> bool:
    """Return whether a dead job's `last_error` says that it was cancelled."""
    return reason is not None and reason.startswith(CANCELLED)


def is_withdrawal(reason: str | None) -> bool:
    """Return whether a dead job's `last_error` says that it was cancelled or has expired, and so has not failed."""
    return reason is not None and reason.startswith((CANCELLED, EXPIRED))


def as_cancellation(reason: str) -> str:
    """Return the `last_error` of a job that is cancelled for this reason."""
    return reason if is_cancellation(reason) else f"{CANCELLED}: {reason}"


def reason_of_child(reason: bytes, child: str) -> bytes | None:
    """Return the child's error, if a dead parent's `last_error` says that this child's failure killed the parent."""
    start = CHILD_FAILED.format(child).encode()
    return reason[len(start) :] if reason.startswith(start) else None


_CHILD_PREFIX: Final = f"(?:{DISCARDED})?" + CHILD_FAILED.format(r"(JOB\w{11})")
"""The prefix that each level of a flow adds to a child's error. A job that gathers also adds "discarded: "."""
_CHILD_PREFIXES: Final = re.compile(f"(?:{_CHILD_PREFIX})*")


def failed_children(reason: str | None) -> list[str]:
    """Return the ids in a dead parent's error, from its direct child down to the job that failed first.

    The list is empty if the parent itself failed.
    """
    found = _CHILD_PREFIXES.match(reason or "")
    return re.findall(_CHILD_PREFIX, found[0]) if found else []


def stems_from_cancellation(reason: str | None) -> bool:
    """Like `is_cancellation`, but also true for a parent that died because a child was cancelled.

    `withdrawal.lua` applies the same rule.
    """
    return is_cancellation(_CHILD_PREFIXES.sub("", reason or "", count=1))


def stems_from_withdrawal(reason: str | None) -> bool:
    """Like `stems_from_cancellation`, but also true for an expiry. `withdrawal.lua` applies the same rule."""
    return is_withdrawal(_CHILD_PREFIXES.sub("", reason or "", count=1))


def cause_first(reason: str, child_name: str | None = None) -> str:
    """Rewrite a parent's error to name only the job that failed first. Any other error is returned unchanged."""
    if not (found := _CHILD_PREFIXES.match(reason)) or not found[1]:
        return reason
    who = f"{cut(child_name)} ({found[1]})" if child_name else f"job {found[1]}"
    return f"{who} failed: {reason[found.end() :]}"


def is_stall(reason: str, error_class: str | None) -> bool:
    """Whether a run failed because its worker or job process was lost. Such a failure uses up no attempt."""
    return error_class is None and reason.startswith((STALLED, PROCESS_DIED))


def last_attempt(reason: str, *, failures: int, stalled: int) -> int:
    """Return the number of a dead job's last attempt. `failures` does not count an attempt whose lease expired."""
    return failures + 1 if stalled and reason.startswith(STALLED) else failures
