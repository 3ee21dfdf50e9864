"""`current_job().gather(...)`: sends a job's children, and suspends it until they have ended (protocol §15).

Their ids are recorded first, so a run that is interrupted while it sends leaves the rest to the next. They report to
the job as a flow's children do.
"""

from __future__ import annotations

import logging
import sys
from collections.abc import Iterable, Iterator
from typing import Any, Final

from msgspec.structs import replace

from echomq.app.client.flow_sending import flow_plan
from echomq.app.client.planned import Send
from echomq.app.client.send_options import Use
from echomq.app.client.send_order import sections, with_ids
from echomq.app.client.sender_events import announce_added, is_observed
from echomq.app.errors import ResultError
from echomq.app.jobs.flow_tree import CallOrFlow, Flow, has_ordered_flow, planned
from echomq.app.jobs.gather_pairing import fingerprint, paired
from echomq.app.jobs.job_function import Bound, call_text
from echomq.app.jobs.memo import Memo
from echomq.app.payload.memo_values import MemoValue, words
from echomq.app.payload.return_values import NOT_KEPT
from echomq.identity.errors import InvalidInputError
from echomq.identity.minter import minter
from echomq.identity.text import counted
from echomq.protocol.call import Plan
from echomq.protocol.composition import one, together
from echomq.protocol.errors import ServerError, ServerFullError
from echomq.protocol.keys import Subkey, keys
from echomq.protocol.limits import MAX_GATHERED
from echomq.protocol.replies import Admission, State
from echomq.protocol.verbs import flows
from echomq.protocol.verbs.admission import Admitted, admit_many
from echomq.protocol.verbs.memo import OWN_PREFIX, link_to, of_child, read_in_steps
from echomq.protocol.verbs.results import statuses
from echomq.runtime.outcomes import Later

_log: Final = logging.getLogger("echomq.worker")

_LOOK_AGAIN_MS: Final = 900_000
"""An older client counts a child, but does not wake a job that gathers."""
_FULL_AGAIN_MS: Final = 5_000
_PART: Final = 100
_PART_BYTES: Final = 256 * 1024


class Gather:
    """One call of `gather`. Calls that it does not take make the job dead."""

    def __init__(self, memo: Memo, entry: str, calls: Iterable[CallOrFlow[Any]]) -> None:
        self._memo, self._entry = memo, entry
        if memo.mq.backend.eager is not None:
            memo.suspend(entry, 0)  # which eager mode refuses
        if not isinstance(calls, Iterable):
            memo.die(f"{words(entry)} takes a list of calls such as [send.s(...)], not {calls!r:.200}")
        self._calls: list[Flow[Any]] = []
        for call in calls:
            try:
                self._calls.append(self._checked(call))
            except InvalidInputError as error:
                memo.die(f"{words(entry)}: {error}")
        self._children: dict[str, Flow[Any]] = {}
        """The calls by id."""
        self._numbered: dict[str, Send] = {}
        """The same with the ids of their flows' jobs, if this run has minted those to keep a lane's order."""

    def _checked(self, call: CallOrFlow[Any]) -> Flow[Any]:
        if len(self._calls) == MAX_GATHERED:
            raise InvalidInputError(f"it has more than {MAX_GATHERED:,} calls: let each child do a share of the work")
        each = Flow(call, ()) if isinstance(call, Bound) else call
        if not isinstance(each, Flow):
            raise InvalidInputError(
                f"it takes calls such as send.s(...), and flows that end with one job; not {each!r:.200}"
            )
        each.check(self._memo.mq)
        if refusal := each.parent.options.refusal(Use.CHILD, "no child can have"):
            raise InvalidInputError(f"{call_text(each.parent)} has {refusal}")
        return each

    def results(self) -> Plan[list[Any]]:
        """Return the children's results in order, or end the run."""
        memo, entry, count = self._memo, self._entry, len(self._calls)
        minted = None
        if (recorded := memo.entries.get(entry)) is None:
            yield from memo.ask(entry)
            memo.check_holds_job()
            minted = " ".join(self._mint()).encode()
            recorded = yield from memo.write(entry, minted, count)
        if len(ids := recorded.decode().split()) != count:
            why = (
                f"had {counted(len(ids), 'call')} and now has {count:,}: build them from arguments and recorded values"
            )
            memo.die(f"{words(entry)} {why}")
        if not ids:
            return []
        if (calls_entry := OWN_PREFIX + ids[0]) in memo.entries:
            ids = self._in_order_of_calls(ids, memo.restored(calls_entry, self._calls_form))
        self._children = dict(zip(ids, self._calls, strict=True))
        if self._sent not in memo.entries:
            unsent = ids if recorded is minted else (yield from self._unsent())
            if len(unsent) == count and calls_entry not in memo.entries:  # a worker before 0.4 may have sent some
                yield from memo.write(calls_entry, self._calls_form.stored(self._fingerprints())[0])
            yield from self._send(unsent)
            if recorded is minted:
                memo.suspend(entry, _LOOK_AGAIN_MS)
        done = yield from self._read("processed", ids)
        left = [child for child in ids if child not in done]
        ignored = yield from self._read("unsuccessful", left)
        if left := [child for child in left if child not in ignored]:
            yield from self._end_if_one_is_dead(left)
            memo.suspend(entry, _LOOK_AGAIN_MS)
        return [self._result(child, done.get(child, b"")) for child in ids]

    def _mint(self) -> list[str]:
        if not has_ordered_flow(self._calls):
            return minter.mint_many(len(self._calls))
        numbered = (with_ids(planned(each).job) for each in self._calls)
        self._numbered = {job.options.id or "": job for job in numbered}
        return list(self._numbered)

    @property
    def _sent(self) -> str:
        return OWN_PREFIX + self._entry.partition(":")[2]

    @property
    def _calls_form(self) -> MemoValue:
        """Fingerprints pass through the app's codec, since short arguments could be guessed from them."""
        return MemoValue(f"the calls of {words(self._entry)}", list[str], self._memo.mq.codecs, sys.maxsize)

    def _fingerprints(self) -> list[str]:
        return [fingerprint(*(node.parent for node in each.nodes())) for each in self._calls]

    def _in_order_of_calls(self, ids: list[str], sent: list[str]) -> list[str]:
        """Return the id of each call's child, given the fingerprints of the calls that were sent under `ids`."""
        if (places := paired(sent, self._fingerprints())) is not None:
            return [ids[place] for place in places]
        _log.warning(
            "%s: %s has other calls than those it sent, and gets their results by position; "
            "build the calls from arguments and recorded values",
            self._memo.id,
            words(self._entry),
        )
        return ids

    def _read(self, kind: Subkey, children: list[str]) -> Plan[dict[str, bytes]]:
        return read_in_steps(keys(self._memo.queue).subkey(self._memo.id, kind), children)

    def _result(self, child: str, data: bytes) -> object:
        try:
            return self._children[child].parent.job.returns.value(data)
        except ResultError as error:
            why = f"{words(self._entry)}: child {child}: {error}"
            if data.startswith(NOT_KEPT):
                self._memo.die(why)  # the result is gone, so other code can't read it either
            self._memo.end(ResultError(why))

    def _as_parent(self, children: Iterable[str]) -> flows.Node:
        below = tuple(flows.Node(self._children[child].parent.queue, child, b"") for child in children)
        return flows.Node(self._memo.queue, self._memo.id, b"", below)

    def _unsent(self) -> Plan[list[str]]:
        """A child that has ended may have left no result, so that the server would take its id again."""
        return flows.unsent_children(self._as_parent(self._children))

    def _send(self, children: list[str]) -> Plan[None]:
        memo, backend = self._memo, self._memo.mq.backend
        expire = any(each.parent.options.expires_ms is not None for each in self._calls)
        if expire and backend.test is None and backend.server_clock.is_stale:
            yield from backend.server_clock.read()
        try:
            if has_ordered_flow(self._calls):
                for section in sections([planned(self._children[child]).job for child in children]):
                    yield from self._send_section(children[section])
            else:
                yield from self._send_section(children)
        except ServerFullError as error:
            _log.warning("%s: %s is put off for %d ms: %s", memo.id, words(self._entry), _FULL_AGAIN_MS, error)
            memo.end(Later(_FULL_AGAIN_MS))
        yield from memo.write(self._sent, b"")

    def _send_section(self, children: list[str]) -> Plan[None]:
        memo = self._memo
        for queue, part in self._parts([child for child in children if not self._children[child].children]):
            yield from memo.ask(self._sent)
            memo.check_holds_job()
            yield from self._send_part(queue, part)
        for child in [child for child in children if self._children[child].children]:
            yield from memo.ask(self._sent)
            memo.check_holds_job()
            yield from self._send_flow(child)

    def _parts(self, children: list[str]) -> Iterator[tuple[str, list[str]]]:
        by_queue: dict[str, list[str]] = {}
        for child in children:
            by_queue.setdefault(self._children[child].parent.queue, []).append(child)
        for queue, ids in by_queue.items():
            start = size = 0
            for end, child in enumerate(ids, 1):
                size += len(self._children[child].parent.encoded)
                if end == len(ids) or end - start == _PART or size >= _PART_BYTES:
                    yield queue, ids[start:end]
                    start, size = end, 0

    def _send_flow(self, child: str) -> Plan[object]:
        """The flow's last job is the child. Under its recorded id, the server takes the flow once."""
        memo, top = self._memo, planned(self._children[child])
        job = self._numbered.get(child) or replace(top.job, options=replace(top.job.options, id=child))
        link = link_to(memo.id, None if top.job.queue == memo.queue else memo.queue, top.on_death)
        return flow_plan(memo.mq.backend, [replace(top, job=job)], child, link)

    def _send_part(self, queue: str, ids: list[str]) -> Plan[None]:
        memo, calls = self._memo, [self._children[child] for child in ids]
        elsewhere = None if queue == memo.queue else memo.queue
        options = [of_child(each.parent.options.packed() or b"{}", memo.id, elsewhere, each.on_death) for each in calls]
        answers = yield admit_many(queue, ids, [each.parent.payload for each in calls], options)
        if memo.mq.events or is_observed():
            added = [Admitted(each, child) for child, each in zip(ids, answers, strict=True) if _is_added(each)]
            if publications := [call for each in added if (call := announce_added(queue, each, events=memo.mq.events))]:
                yield publications
        if refusal := next((each for each in answers if isinstance(each, ServerError)), None):
            raise refusal

    def _end_if_one_is_dead(self, children: list[str]) -> Plan[None]:
        """A death stays on record while the child is retried, so the child itself is asked."""
        failed = yield from self._read("failed", children)
        asked = (one(statuses(self._children[child].parent.queue, (child,))) for child in failed)
        gone: list[str] = []
        for child, (status,) in zip(failed, (yield from together(asked)), strict=True):
            if status.state is State.DEAD:
                self._memo.die(f"child {child} failed: {status.error}")
            if status.state is State.ABSENT and status.result is None:
                gone.append(child)
        # It was deleted, unless its notice is on the way or has just arrived.
        reporting = yield from flows.live_children(self._as_parent(gone))
        for child, reason in (
            yield from self._read("failed", [each for each in gone if each not in reporting])
        ).items():
            self._memo.die(f"child {child} failed: {reason.decode(errors='replace')}")


def _is_added(answer: object) -> bool:
    return answer is Admission.ADMITTED or answer is Admission.SCHEDULED
