"""The links that the Jobs page shows above its list.

They lead to the job whose id was searched for, and to the jobs that are sleeping, gathering or waiting for a signal.
"""

from __future__ import annotations

from collections import Counter
from contextlib import suppress
from typing import Final

from echomq.app.inspect import waits as reading
from echomq.app.inspect.searching import own_ids
from echomq.dashboard import shared_reads
from echomq.dashboard.markup import Html, html, join
from echomq.dashboard.page_context import Visit
from echomq.dashboard.page_parts import link, short
from echomq.helpers.text import cut
from echomq.protocol.composition import or_refusal, together
from echomq.protocol.errors import InvalidInputError

_KINDS: Final = {"signal": "Waiting for a signal", "sleep": "Sleeping", "gather": "Gathering children"}
_MAX_NAMES: Final = 4
"""The most signal, sleep or gather names to list for each of these three kinds of wait.

There can be many names, since a loop may name each sleep differently.
"""


def by_id(visit: Visit, text: str | None) -> Html:
    """Return links to the jobs whose id or own id is `text`, in any state."""
    if not text or visit.preview:
        return Html()
    links: list[Html] = []
    if text.startswith("JOB") and text.isalnum():
        links.append(link(visit.url("job", id=text), "Open the job with this id"))
    queues = visit.chosen_queues()
    with suppress(InvalidInputError):  # the text may not be a valid own id
        found = visit.read_in_a_moment(
            ("own id by queue", visit.queue, text),
            lambda: together(or_refusal(own_ids.find(text, [queue])) for queue in queues),
        )
        for queue, job_id in (match for match in found or () if isinstance(match, tuple)):
            links.append(
                link(visit.url("job", queue=queue, id=job_id), f"Open the job with a matching own id in {short(queue)}")
            )
    return join(html('<p class="lead">{}</p>', anchor) for anchor in links)


def waits(visit: Visit, retrying: str) -> Html:
    """Render how many scheduled jobs are sleeping, gathering or waiting for a signal.

    Like those in the state tabs, these counts ignore all of the page's filters except the queue.
    """
    queues = [queue.name for queue in shared_reads.queues(visit) if queue.scheduled]
    if visit.preview or not queues:
        return Html()
    found = visit.read_in_a_moment(("waits", visit.queue), lambda: reading.waits(queues, shared_reads.SCAN))
    if found is None:
        return html('<p id="reading" class="lead soft">Counting the waiting jobs…</p>')
    groups, unfinished = found
    parts = [_kind(visit, kind, names) for kind, names in reading.by_kind(groups).items()]
    if retrying != "0":
        url = visit.here(state="retrying", waits_for="", after="")
        parts.insert(0, html('<a class="bad" href="{}">Retrying <b>{}</b></a>', url, retrying))
    if unfinished:
        parts.append(html('<span class="soft">Only {:,} jobs per queue were counted.</span>', shared_reads.SCAN))
    return html('<p id="waits" class="lead typed">{}</p>', join(parts, " · ")) if parts else Html()


def _kind(visit: Visit, kind: str, names: Counter[str]) -> Html:
    def wait_link(wait: str, text: str, count: int) -> Html:
        return html('<a href="{}">{} <b>{:,}</b></a>', visit.here(waits_for=wait, after=""), text, count)

    shown = [wait_link(f"{kind}:{name}", cut(name, 30), count) for name, count in names.most_common(_MAX_NAMES)]
    more = f", and {len(names) - _MAX_NAMES:,} more" if len(names) > _MAX_NAMES else ""
    return html(
        '{} <span class="soft">({}{})</span>', wait_link(kind, _KINDS[kind], names.total()), join(shown, ", "), more
    )
