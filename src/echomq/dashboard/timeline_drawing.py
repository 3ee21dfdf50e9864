"""Draws a job's timeline, with one row per span and the spans' bars on a shared time axis."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from echomq.app.inspect.timeline import RECORDED, SpanInfo
from echomq.app.inspect.timeline_axis import Axis
from echomq.dashboard.arguments import writer
from echomq.dashboard.markup import Html, html, join
from echomq.dashboard.page_context import Visit
from echomq.dashboard.page_parts import duration, link, moment
from echomq.helpers.text import cut
from echomq.protocol.views.job_details import LONG, Field
from echomq.protocol.views.memo_view import Recorded

_FIRST: Final = 20
_LAST: Final = 80
_SHORT_VALUE: Final = 80
_LONGEST_VALUE: Final = 2_000


def drawing(visit: Visit, spans: Sequence[SpanInfo], entries: Sequence[Recorded]) -> Html:
    """Render a job's timeline. The middle of a long timeline is omitted unless the `all` parameter is set."""
    axis, values = Axis(spans), writer(visit)
    stored = {(entry.kind, entry.name): entry.value for entry in entries if entry.is_users}

    def row(span: SpanInfo) -> Html:
        value = None if span.remark or span.error or span.ongoing else stored.get((span.kind, span.name))
        shown = value and values.result(Field(len(value), value[:LONG]), span.name)
        # Omit a failed step's error, because it is already shown on the row of the step's run.
        remark = ": ".join(filter(None, (span.remark, None if span.kind == "step" else span.error)))
        return _row(axis, span, _value(shown) if shown else html("<small>{}</small>", cut(remark, 800)))

    hidden = 0 if visit.param("all") else max(len(spans) - _FIRST - _LAST, 0)
    rows = [row(span) for span in (*spans[:_FIRST], *spans[_FIRST + hidden :])]
    if hidden:
        rows.insert(_FIRST, html("<li>{}</li>", link(visit.here(all=1), f"Show {hidden:,} more")))
    return html(
        '<p class="axis soft"><span>From {}</span> <span>{} in total{}</span></p><ol class="steps">{}</ol>',
        moment(spans[0].start or spans[0].end),
        duration(axis.length),
        "; dotted waits are not to scale" if axis.folds else "",
        join(rows),
    )


def _value(text: str) -> Html:
    """Render a recorded value, collapsed to one line if it is long."""
    if len(text) <= _SHORT_VALUE:
        return html("<small><code>{}</code></small>", text)
    return html(
        '<details><summary><code>{}</code></summary><pre class="box">{}</pre></details>',
        cut(text, _SHORT_VALUE),
        cut(text, _LONGEST_VALUE),
    )


def _row(axis: Axis, span: SpanInfo, more: Html) -> Html:
    is_named = span.kind in RECORDED
    length = duration(span.end - span.start) if span.start else ""
    style = "failed" if span.error else "ongoing" if span.ongoing else ""
    mark = "failed" if span.error and (is_named or span.kind == "run") else "now" if span.ongoing else ""
    return html(
        '<li class="{} {}"><span>{}<b>{}</b> <em>{}</em></span>{}<span class="n">{}</span>{}</li>',
        "inside" if span.kind in ("step", "cursor") else "",
        style,
        html('<span class="soft">{}</span> ', span.kind) if is_named else None,
        span.name if is_named else span.name[:1].upper() + span.name[1:],
        mark,
        _bar(axis, span),
        length,
        more,
    )


def _bar(axis: Axis, span: SpanInfo) -> Html:
    start = span.start or span.end
    left, right = axis.place(start), axis.place(span.end)
    style = span.kind if span.kind in ("run", "step", "queued") else "waits"
    return html(
        '<svg height="20" role="img"><title>{} {} UTC{}</title><line class="grid" x2="100%" y1="10" y2="10"/>'
        '<line class="{}" x1="{:.2%}" x2="{:.2%}" y1="10" y2="10"/></svg>',
        "from" if span.start else "at",
        f"{start:%Y-%m-%d %H:%M:%S}",
        f", failed after {duration(span.end - start)}" if span.error else "",
        f"{style} folded" if axis.is_folded(span) else style,
        left * 0.99,
        max(right, left + 0.006) * 0.99,
    )
