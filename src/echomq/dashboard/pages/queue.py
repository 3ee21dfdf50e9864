"""The page for one queue: its counts, its rates and times by job name, and its limits."""

from __future__ import annotations

from echomq.app.inspect.queues import QueueInfo, queue_infos
from echomq.dashboard import page_parts, run_history
from echomq.dashboard.forms import queue_settings
from echomq.dashboard.markup import Html, html, join
from echomq.dashboard.page_context import Page, Visit
from echomq.dashboard.page_parts import dot, link, short
from echomq.dashboard.pages import failures
from echomq.helpers.text import cut
from echomq.protocol import discovery
from echomq.protocol.call import Plan


def page(visit: Visit) -> Page:
    name = visit.queue or visit.mq.default_queue
    queue, exists = visit.read(("queue", name), lambda: _read(name))
    if not exists and name not in visit.mq.scope()[1]:
        return Page(short(name), page_parts.empty("There is no such queue."), place="", status=404)
    if queue.error:
        return Page(short(name), page_parts.note("This queue cannot be read.", cut(queue.error, 600)), place="")
    body = html(
        '<div class="head"><p class="typed">{}</p><div class="acts">{}</div></div>{}{}{}{}{}{}{}',
        _verdict(queue),
        html('<a class="button" href="{}">Show jobs</a>', visit.url("jobs", queue=name))
        + page_parts.pause_button(visit, "queue", name, paused=queue.paused, queue=name),
        failures.missing_note(queue) if queue.missing else None,
        failures.trouble_note(visit, queue) if queue.trouble else None,
        join(failures.blocked_notes(visit, [queue])),
        queue.dead_warning and page_parts.note("Dead jobs are piling up.", cut(queue.dead_warning, 400), bad=False),
        _counts(visit, queue),
        run_history.of_queue(visit, name),
        page_parts.section(
            "Limits", queue_settings.table(visit, queue), link(visit.url("lanes", queue=name), "Show lanes")
        ),
    )
    return Page(f"Queue {short(name)}", body, place="")


def _read(name: str) -> Plan[tuple[QueueInfo, bool]]:
    (queue,) = yield from queue_infos([name])
    return queue, bool(queue.error) or (yield discovery.exists(name))


def _verdict(queue: QueueInfo) -> Html:
    if queue.problems:
        state = dot("dead", "stuck")
    elif queue.trouble:
        state = dot("dead", "failing")
    elif queue.paused or queue.held:
        state = dot("late", "paused" if queue.paused else "held back")
    else:
        state = dot("active", "working") if queue.active or queue.pending else dot("idle")
    why = queue.internal_explanation.without_utc
    return html('{} <span class="soft">·</span> {}', state, page_parts.sentence(cut(why, 600))) if why else state


def _counts(visit: Visit, queue: QueueInfo) -> Html:
    def count(value: int, path: str = "jobs", **more: object) -> Html:
        return page_parts.number(value, visit.url(path, queue=queue.name, **more))

    counts = {
        "Pending": html("about " if queue.lanes_estimated else "") + count(queue.pending, state="pending"),
        "Oldest": page_parts.oldest(queue) or html('<span class="soft">none</span>'),
        "Active": count(queue.active, state="active"),
        "Scheduled, incl. retrying": count(queue.scheduled, state="scheduled"),
        "Retrying": failures.retrying_in(visit, queue),
        "Awaiting children": queue.awaiting_children and count(queue.awaiting_children, state="awaiting_children"),
        "Dead": count(queue.dead, "failures"),
        "Schedules": count(queue.schedules, "schedules"),
        "Workers": count(queue.workers, "workers"),
    }
    items = (html('<div><dt>{}</dt><dd class="big">{}</dd></div>', *pair) for pair in counts.items() if pair[1])
    return html('<dl class="counts">{}</dl>', join(items))
