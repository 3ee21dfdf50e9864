"""Links above the list of the Jobs page: to the job that the searched text names, and to the jobs of each wait."""

from __future__ import annotations

from collections import Counter
from contextlib import suppress
from typing import Final

from echomq.app.inspect import own_ids
from echomq.app.inspect import waits as reading
from echomq.dashboard import shared_reads
from echomq.dashboard.markup import Html, html, join
from echomq.dashboard.page_context import Visit
from echomq.dashboard.page_parts import link, short
from echomq.identity.text import cut
from echomq.protocol.composition import or_refusal, together
from echomq.protocol.errors import InvalidInputError

_KINDS: Final = {"signal": "Waiting for a signal", "sleep": "Sleeping", "gather": "Gathering"}
_NAMES: Final = 4
"""How many names of a kind are shown. A loop may give each of its sleeps another."""


def by_id(visit: Visit, text: str | None) -> Html:
    """Offer the job whose id or own id is `text`, whatever its state."""
    if not text or visit.preview:
        return Html()
    links: list[Html] = []
    if text.startswith("JOB") and text.isalnum():
        links.append(link(visit.url("job", id=text), "Open the job with this id"))
    queues = visit.chosen_queues()
    with suppress(InvalidInputError):  # not every text can be an own id
        found = visit.read_in_a_moment(
            ("own id by queue", visit.queue, text),
            lambda: together(or_refusal(own_ids.find(text, [each])) for each in queues),
        )
        for queue, job_id in (each for each in found or () if isinstance(each, tuple)):
            links.append(
                link(visit.url("job", queue=queue, id=job_id), f"Open the job with this own id in {short(queue)}")
            )
    return join(html('<p class="lead">{}</p>', each) for each in links[:10])


def waits(visit: Visit, retrying: int) -> Html:
    """Count the scheduled jobs by what they wait for. Like the tabs, it counts by queue and ignores other filters."""
    queues = [each.name for each in shared_reads.queues(visit) if each.scheduled]
    if visit.preview or not queues:
        return Html()
    found = visit.read_in_a_moment(("waits", visit.queue), lambda: reading.waits(queues, shared_reads.SCAN))
    if found is None:
        return html('<p id="reading" class="lead soft">Counting the waits.</p>')
    groups, unfinished = found
    parts = [_kind(visit, kind, names) for kind, names in reading.by_kind(groups).items()]
    if retrying:
        url = visit.here(state="failing", waits_for="", after="")
        parts.insert(0, html('<a class="bad" href="{}">Retrying <b>{:,}</b></a>', url, retrying))
    if unfinished:
        parts.append(html('<span class="soft">Only {:,} jobs of each queue were counted.</span>', shared_reads.SCAN))
    return html('<p id="waits" class="lead typed">{}</p>', join(parts, " · ")) if parts else Html()


def _kind(visit: Visit, kind: str, names: Counter[str]) -> Html:
    def to(wait: str, text: str, count: int) -> Html:
        return html('<a href="{}">{} <b>{:,}</b></a>', visit.here(waits_for=wait, after=""), text, count)

    shown = [to(f"{kind}:{name}", cut(name, 30), count) for name, count in names.most_common(_NAMES)]
    more = f", and {len(names) - _NAMES:,} more" if len(names) > _NAMES else ""
    return html('{} <span class="soft">({}{})</span>', to(kind, _KINDS[kind], names.total()), join(shown, ", "), more)
