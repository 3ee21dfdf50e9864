"""Small charts, as SVG."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import compress
from typing import Final, NamedTuple

from echomq.dashboard.markup import Html, html, join
from echomq.helpers.text import counted, cut
from echomq.times.milliseconds import format_duration

_WAIT_STYLES: Final = ("curve hot", "curve blue", "curve", "curve blue dashed", "curve dotted")
"""The CSS classes of the lines in the chart of waiting times, starting with the longest wait."""


class Bar(NamedTuple):
    """One bar of a chart. `bad` is stacked in red on top of `value`, and `tip` is the tooltip."""

    value: float
    bad: float
    tip: str


def bars(values: Sequence[Bar], ago: tuple[str, str], label: str, *, in_ms: bool) -> Html:
    """Draw one bar per period, up to now. `ago` holds the labels for the start and the middle of the time axis."""
    peak = max(period.value + period.bad for period in values)
    top, write = (_round_time(peak), format_duration) if in_ms else (_round_up(peak), _compact)

    def bar(at: int, period: Bar) -> Html:
        good, bad = (value and max(100 * value / top, 1.0) for value in (period.value, period.bad))
        return html(
            '<g><title>{0}</title><rect class="halo" x="{1}" width="1" height="100"/>'
            '<path class="part" d="M{1}.1 100h.8v-{2:.1f}h-.8"/>'
            '<path class="last" d="M{1}.1 {3:.1f}h.8v-{4:.1f}h-.8"/></g>',
            period.tip,
            at,
            good,
            100 - good,
            bad,
        )

    return html(
        '<svg height="132" role="img" aria-label="{label}">'
        '<line class="grid" x2="100%" y1="16" y2="16"/><line class="grid" x2="100%" y1="64" y2="64"/>'
        '<line class="zero" x2="100%" y1="112" y2="112"/><text y="12">{top}</text><text y="60">{half}</text>'
        '<svg class="bars" x="15%" y="16" width="85%" height="96" viewBox="0 0 {count} 100" preserveAspectRatio="none">'
        '{bars}</svg><text x="15%" y="128">{start}</text><text x="57%" y="128" text-anchor="middle">{middle}</text>'
        '<text x="100%" y="128" text-anchor="end">now</text></svg>',
        label=label,
        top=write(top),
        half=write(top // 2),
        count=len(values),
        bars=join(bar(at, period) for at, period in enumerate(values) if period.value or period.bad),
        start=ago[0],
        middle=ago[1],
    )


def spark(rates: Sequence[float], failed: Sequence[float]) -> Html:
    """Draw a sparkline of the last hour: completions per second as a line, and failed attempts as red bars."""
    if not (top := max(*rates, *failed)):
        return Html()
    step = 100 / len(failed)
    red = (f"M{step * at:.1f} 100h{step:.1f}v-{100 * rate / top:.0f}h-{step:.1f}" for at, rate in enumerate(failed))
    return html(
        '<svg class="spark" viewBox="0 0 100 100" preserveAspectRatio="none" role="img" '
        'aria-label="Between {:.1f} and {:.1f} jobs per second, and up to {:.1f} failed attempts">'
        '{}<path class="last" d="{}"/></svg>',
        min(rates),
        max(rates),
        max(failed),
        _line(rates, top, "curve"),
        "".join(compress(red, failed)),
    )


def waits(by_queue: Mapping[str, Sequence[float]]) -> Html:
    """Draw the last hour's waiting times (in ms) of the queues with the longest waits, with a legend."""
    queues = sorted(by_queue, key=lambda queue: -max(by_queue[queue]))
    # Order the other lines by name, so that they don't swap their styles at every refresh.
    styles = dict(zip([queues[0], *sorted(queues[1 : len(_WAIT_STYLES)])], _WAIT_STYLES, strict=False))
    peak = max(by_queue[queues[0]])
    top = _round_time(max(peak, 10))
    legend = [
        html('<li><svg aria-hidden="true"><path class="{}" d="M0 4h24"/></svg>{}</li>', style, cut(queue, 40))
        for queue, style in styles.items()
    ]
    if omitted := len(queues) - len(styles):
        legend.append(html("<li>{} not shown</li>", counted(omitted, "more queue")))
    return html(
        '<svg height="140" role="img" aria-label="The longest wait was {peak}, in {worst}">'
        '<line class="zero" x2="100%" y1="120" y2="120"/><line class="grid" x2="100%" y1="68" y2="68"/>'
        '<line class="grid" x2="100%" y1="16" y2="16"/><text y="64">{half}</text><text y="12">{top}</text>'
        '<svg x="10%" y="16" width="90%" height="104" viewBox="0 0 100 100" preserveAspectRatio="none">{lines}</svg>'
        '<text class="strong" x="100%" y="12" text-anchor="end">{worst}: up to {peak}</text>'
        '<text x="10%" y="136">1h ago</text><text x="55%" y="136" text-anchor="middle">30m ago</text>'
        '<text x="100%" y="136" text-anchor="end">now</text></svg><ul class="legend lines typed">{legend}</ul>',
        peak=format_duration(round(peak)),
        worst=cut(queues[0], 20),
        half=format_duration(top // 2),
        top=format_duration(top),
        lines=join(_line(by_queue[queue], top, style) for queue, style in reversed(styles.items())),
        legend=join(legend),
    )


def share(part: int, whole: int, of: str) -> Html:
    """Draw a part of a whole as a bar."""
    return html(
        '<svg class="share" height="8" role="img" aria-label="{0:.0%} of {1}"><rect class="bar" width="100%" '
        'height="8" rx="2"/><rect class="part" width="{0:.1%}" height="8" rx="2"/></svg>',
        min(1.0, part / max(whole, 1)),
        of,
    )


def _compact(count: int) -> str:
    """Write a round number briefly, as in 30k."""
    size, letter = next((unit for unit in ((10**9, "G"), (10**6, "M"), (1_000, "k")) if count >= unit[0]), (1, ""))
    return f"{count / size:g}{letter}"


def _round_up(peak: float) -> int:
    """Round `peak` up to a value for the top of an axis, chosen so that half of it is also a round number."""
    return next(top for zeros in range(30) for step in (2, 4, 6, 10) if (top := int(step * 10**zeros)) >= peak)


def _round_time(peak_ms: float) -> int:
    unit = next((unit_ms for unit_ms in (3_600_000, 60_000) if peak_ms > unit_ms), 1)
    return _round_up(peak_ms / unit) * unit


def _line(values: Sequence[float], top: float, style: str) -> Html:
    points = (f"{100 * at / (len(values) - 1):.1f},{100 - 100 * value / top:.0f}" for at, value in enumerate(values))
    return html('<polyline class="{}" points="{}"/>', style, " ".join(points))
