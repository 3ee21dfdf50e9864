"""A section of the Server page: the memory that each queue's waiting jobs, dead jobs and results take."""

from __future__ import annotations

from typing import Final

from echomq.app.inspect.queue_memory import Estimate, estimate, format_bytes
from echomq.app.inspect.queue_names import all_queues
from echomq.dashboard import page_parts
from echomq.dashboard.markup import Html, html
from echomq.dashboard.page_context import Visit
from echomq.dashboard.read_cache import StillReadingError
from echomq.protocol.call import Plan
from echomq.protocol.errors import ServerError

_TITLE: Final = "Memory by queue"
_COLUMNS: Final = {"Queue": "name", "Waiting jobs": "n", "Dead jobs": "n", "Results": "n", "Total": "n m"}


def section(visit: Visit) -> Html:
    """Render the section. If measuring is slow or refused, the rest of the page is still shown."""

    def read() -> Plan[Estimate]:
        return (yield from estimate((yield from all_queues(*visit.mq.scope()))))

    try:
        found = visit.read("queue memory", read)
    except StillReadingError:
        body, basis = page_parts.empty("Measuring…"), None
    except ServerError as error:
        body, basis = page_parts.empty(f"The server does not allow listing the queues: {error.reply}"), None
    else:
        body, basis = _report(visit, found), found.basis if found.queues else None
    return page_parts.section(_TITLE, html('<div id="memory">{}</div>', body), basis)


def _report(visit: Visit, found: Estimate) -> Html:
    refusal = page_parts.empty(page_parts.sentence(found.refusal_note)) if found.refusals else Html()
    if not found.queues:
        return refusal or page_parts.empty("There are no queues on this server.")
    queues, pager = page_parts.paged(visit, list(found.queues.items()))
    rows = {
        queue: (page_parts.queue_link(visit, queue), *map(format_bytes, (*sizes, sum(sizes))))
        for queue, sizes in queues
    }
    advice = html(
        '<p class="lead">To delete the results of a queue, run <code>{}</code> in a terminal.</p>',
        "echomq jobs QUEUE --state completed --remove",
    )
    return advice + page_parts.table(_TITLE, _COLUMNS, rows) + pager + refusal
