"""Says which calls wait for replicas (protocol §11). `replication` does the waiting."""

from __future__ import annotations

from typing import Final, TypeVar

from msgspec.structs import replace

from echomq.protocol.call import Call
from echomq.protocol.replies import Claims, has_claimed
from echomq.wire.call_kinds import WRITE_CHECK
from echomq.wire.resp import Answer, ErrorReply

T = TypeVar("T")

REMEMBER_IDS_MS: Final = 120_000
"""With `replicas=n`, the minimum time for which a completed job's id stays taken.

During this time, a sender can repeat an unconfirmed send without creating the job again.
"""

REPEATED_BY_WORKERS: Final = frozenset({"complete", "complete_many", "flow_deliver", "enqueue_owed_callback"})
"""The scripts whose calls, with `replicas=n`, fail if n replicas don't confirm them within a second.

A worker repeats these calls, and a longer wait would hold up its other calls on the connection.
"""

CLAIMS: Final = frozenset({"claim", "claim_for_batches"})
"""Scripts that wait for replicas only if they have claimed jobs."""

_SENT_IN_PARTS: Final = frozenset({"flow_upload", "flow_backup_store"})
"""The scripts that upload data in several parts, one per call. Only the last part waits for replicas.

Their second and third arguments are the part's number and the number of parts.
"""

REPLICATED: Final = REPEATED_BY_WORKERS | {
    *_SENT_IN_PARTS,
    "enqueue",
    "enqueue_many",
    "admit",
    "admit_many",
    "check_send",
    "schedule",
    "flow_add",
    "flow_add_rest",
    "flow_build",
    # The next two scripts look up the children that an earlier run of a job added. They wait so that the replicas are
    # known to have those children too.
    "flow_existing_children",
    "flow_recorded",
    "memo_load",  # waits for replicas because it decides whether a job's wait for a signal has timed out
    "memo_put",
    "signal",
    "signal_again",
    "cancel_job",
    "remove",
    "reprocess",
    "audit_requeue",
    "reschedule",
    "reschedule_job",
    "run_now",
    "lane_end_wait",
    "update_data",
    "cron_put",
    "cron_run",
    "cron_pause",
    "cron_cancel",
    "repeat_register",
    "repeat_upsert",
    "repeat_cancel",
    # The next three scripts wait for replicas because moving a schedule takes several calls, and each call relies on
    # the previous one, which ran on another node.
    "cron_rename",
    "declared_write",
    "copy_write",
    # Actions on a whole queue or lane
    "settings",
    "resume_queue",
    "drain",
    "obliterate",
    "obliterate_rest",
    "purge_dead",
    "purge_own_ids",
    "purge_results",
    "lane_drain",
    "lane_limit",
    "lane_pause",
    "lane_pause_for",
    "lane_reassign",
    "lane_resume",
    "lane_set_rate",
    "lane_weight",
    "complete_and_claim",  # a worker that waits for replicas doesn't use this script, but makes two separate calls
}
"""The scripts that wait for replicas. Lease and upkeep scripts don't, as their work is redone after a failover."""

_REPLICATED_READ: Final = "replicated read"


class UnconfirmedClaims(Claims, frozen=True):
    """Claims that too few replicas have confirmed. After a failover, the new primary may not even have their jobs."""


def replicated_read(call: Call[T]) -> Call[T]:
    """Return a read that waits until the replicas have what it has read."""
    return replace(call, verb=_REPLICATED_READ)


def script_name(call: Call[object]) -> str:
    """Return the name of the call's script, or an empty string for a plain command."""
    return "" if call.script is None else call.script.name


def is_replicated(call: Call[object]) -> bool:
    """Return whether the call waits for replicas, unless the server refuses it."""
    name = script_name(call)
    if name in _SENT_IN_PARTS:
        return call.args[1] == call.args[2]
    return name in REPLICATED or call.verb == _REPLICATED_READ


def must_wait(call: Call[object], answer: Answer) -> bool:
    """Return whether this reply to the call is held back for replicas."""
    if is_replicated(call) or call.verb == WRITE_CHECK:
        return not isinstance(answer, ErrorReply)
    return script_name(call) in CLAIMS and has_claimed(answer)
