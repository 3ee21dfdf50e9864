"""Draws a flow from left to right, with a box for each job and a summary bar for jobs that are not shown one by one."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Final

from echomq.app.inspect.flow_picture import FlowPart
from echomq.dashboard.arguments import masked, writer
from echomq.dashboard.markup import Html, html, join
from echomq.dashboard.page_context import Visit
from echomq.dashboard.page_parts import short
from echomq.helpers.text import cut

_WIDTH: Final = 164
_HEIGHT: Final = 58
_COLUMN: Final = 200
_ROW: Final = 66
_MARGIN: Final = 3
_TEXT_WIDTH: Final = _WIDTH - 16


def drawing(visit: Visit, parts: Sequence[FlowPart], job_id: str) -> Html:
    """Return the SVG drawing of a flow, with the job `job_id` highlighted."""
    heights, above = Counter(part.level for part in parts), Counter[int]()
    tallest, corners = max(heights.values()), list[tuple[int, int]]()
    for part in parts:
        row = above[part.level] + (tallest - heights[part.level]) / 2
        corners.append((_MARGIN + part.level * _COLUMN, _MARGIN + int(row * _ROW)))
        above[part.level] += 1
    edges = (_edge(corners[child], corner) for part, corner in zip(parts, corners, strict=True) for child in part.after)
    boxes = (
        html('<g transform="translate({} {})">{}</g>', *corner, _box(visit, part, job_id))
        for part, corner in zip(parts, corners, strict=True)
    )
    return html(
        '<div class="flow" id="flow" tabindex="0" role="group" aria-label="The flow, from its first job to its last">'
        '<svg width="{}" height="{}">{}{}</svg></div>',
        (len(heights) - 1) * _COLUMN + _WIDTH + 2 * _MARGIN,
        (tallest - 1) * _ROW + _HEIGHT + 2 * _MARGIN,
        join(edges),
        join(boxes),
    )


def _edge(child: tuple[int, int], parent: tuple[int, int]) -> Html:
    ends = (child[0] + _WIDTH, child[1] + _HEIGHT // 2, parent[0], parent[1] + _HEIGHT // 2)
    return html('<path d="M{0} {1}C{4} {1} {4} {3} {2} {3}"/>', *ends, parent[0] - (_COLUMN - _WIDTH) // 2)


def _box(visit: Visit, part: FlowPart, job_id: str) -> Html:
    job = part.job
    if job is None:
        state = None if part.dead or part.unfinished else "completed"
        url = visit.url("job", id=part.example) if part.example else visit.url("jobs", parent=part.parent, state=state)
        style, title, inside = "count", part.words, _count(part)
    else:
        url, name = visit.url("job", queue=job.queue, id=job.id), short(job.name or job.id)
        style = job.state.value + " cause" * part.has_failed
        values = cut(
            ", ".join(writer(visit).named(job.name or "", job.args or (), job.kwargs or {}, job.placeholders)), 80
        )
        returned = "" if job.result is None else f"returned {cut(masked(visit, 'result', job.result), 80)}"
        title = ", ".join(filter(None, (name, values, part.words, returned, cut(job.cause or "") * part.has_failed)))
        inside = html(
            '<text class="strong" y="17">{}</text> <text class="state" y="33">{}</text> <text y="49">{}</text>',
            name,
            part.words,
            values or returned,
        )
    return html(
        '<a class="{}" href="{}"{}><title>{}</title><rect width="{}" height="{}" rx="6"/>'
        '<svg x="8" width="{}" height="{}">{}</svg></a> ',
        style,
        url,
        html(' aria-current="true"' if job and job.id == job_id else ""),
        title,
        _WIDTH,
        _HEIGHT,
        _TEXT_WIDTH,
        _HEIGHT,
        inside,
    )


def _count(part: FlowPart) -> Html:
    counts = {"completed": part.completed, "dead": part.dead, "unfinished": part.unfinished}
    total, left, bars = sum(counts.values()), 0.0, list[Html]()
    for kind, count in counts.items():
        if count:
            # Give each bar a minimum width, so that one dead job among thousands is still visible.
            width = 3 + (_TEXT_WIDTH - 9) * count / total
            bars.append(html('<rect class="{}" x="{:.1f}" y="23" width="{:.1f}" height="5"/>', kind, left, width))
            left += width
    numbers = [f"{count:,} {kind}" for kind, count in counts.items() if count]
    return html(
        '<text class="strong" y="17">{:,} {}</text> {}<text class="small" y="41">{}</text> '
        '<text class="small" y="53">{}</text>',
        total,
        "in a row" if part.example else "more",
        join(bars),
        ", ".join(numbers[:-1] or numbers),
        numbers[-1] if numbers[1:] else "",
    )
