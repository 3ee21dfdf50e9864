"""The backoff page, which shows each job's retry delays. static/backoff.js draws the curve and makes it adjustable."""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass, replace
from typing import Final

from echomq.app.jobs.backoff_option import SHORTEST, default_backoff
from echomq.app.jobs.decorator_options import JobOptions
from echomq.dashboard.markup import Html, html, join
from echomq.dashboard.page_context import Page, Visit
from echomq.dashboard.page_parts import time_tabs
from echomq.helpers.text import cut
from echomq.protocol.backoff import Exponential, Fixed, Jitter, Policy, delay_ms
from echomq.protocol.errors import InvalidInputError
from echomq.times.milliseconds import format_duration

_MAX_DELAYS: Final = 10_000
"""The maximum number of a custom policy's delays to compute. Later ones are assumed to equal the last computed one."""
_MAX_ROWS: Final = 100
"""The most attempts to list. Every built-in policy has reached its cap by then."""

_UNITS: Final = {"hours": 3_600_000, "minutes": 60_000, "seconds": 1_000, "milliseconds": 1}

_PICTURE: Final = """<div id="curve" data-curve="{curve}">
<div class="head"><p class="big" id="sum">{total}</p>
<div hidden><div class="acts"><fieldset class="pick"><legend class="out">Backoff</legend>
<label><input type="radio" name="kind" value="fixed"><b>Fixed</b></label>
<label><input type="radio" name="kind" value="exponential"><b>Exponential</b></label></fieldset>
<span class="pick"><label><input type="checkbox" id="jitter"><b>Jitter</b></label></span></div></div>
<p class="soft hint typed" id="whose">{whose}</p></div>
<div hidden><svg id="plot" height="340" role="group" aria-label="Delays, also listed in the table below"></svg></div>
<div class="code box"><pre id="code">max_attempts={tries}, backoff={code}</pre>
<button type="button" id="copy" hidden>Copy</button></div></div>
<section><details><summary>Show the {which}attempts as a table</summary>
<table id="tries"><thead><tr><th scope="col">Attempt</th><th scope="col" class="n">Next delay</th>
<th scope="col" class="n">Total delay so far</th></tr></thead><tbody>{rows}</tbody></table></details></section>"""


@dataclass(frozen=True, slots=True)
class _Curve:
    """A backoff policy in the form that backoff.js expects.

    `waits` holds the delays in ms, without jitter; the last one repeats. A custom policy has no formula, so `own` holds
    its Python code without jitter and with it.
    """

    tries: int
    waits: list[int]
    code: str
    kind: str = "exponential"
    base: int = SHORTEST.base
    cap: int = SHORTEST.cap
    jitter: bool = False
    own: tuple[str, str] | None = None
    is_estimate: bool = False

    @property
    def total(self) -> str:
        ms = sum(self.waits[: self.tries - 1]) + max(self.tries - 1 - len(self.waits), 0) * self.waits[-1]
        return ("up to " if self.jitter else "") + ("about " if self.is_estimate else "") + format_duration(ms)


def backoff(visit: Visit) -> Page:
    """Render the backoff page for the job in the `job` parameter, or for the default policy."""
    name, jobs = visit.param("job"), visit.mq.jobs
    if name and name not in jobs:
        raise InvalidInputError(f"this app has no job {name!r:.200}: choose one from the list below the backoff curve")
    picture = _picture(jobs[name].defaults if name else JobOptions("", ""))
    table = html(
        '<table><thead><tr><th scope="col">Job</th><th scope="col" class="m">Backoff</th><th scope="col" class="n">'
        'Attempts</th><th scope="col" class="n">Gives up after</th></tr></thead><tbody>{}</tbody></table>',
        join(_job_row(visit, jobs[job_name].defaults) for job_name in sorted(jobs)),
    )
    if not jobs:
        table = html(
            '<p class="soft">No job functions are loaded. To see them, pass your app: <code>echomq dash '
            "tasks:mq</code></p>"
        )
    body = html("{}{}<section><h2>Jobs in this app</h2>{}</section>", time_tabs(visit, "backoff"), picture, table)
    return Page("Time", body, place="time", scripts=("drawing.js", "backoff.js"), live=False)


def _picture(job: JobOptions) -> Html:
    curve = _curve_or_error(job)
    if isinstance(curve, str):
        return html('<p class="note typed">{}</p>', curve)
    caption = f"The curve shows how {cut(job.name, 60) or 'a job'} is retried"
    caption += " by default, before a random extra of up to 25%." if job.backoff is default_backoff else "."
    caption += "" if curve.own else " Drag the handles to try other settings. This does not affect any job."
    waits = curve.waits + curve.waits[-1:] * _MAX_ROWS
    rows = (
        html(
            '<tr><td>{}</td><td class="n">{}</td><td class="n">{}</td></tr>',
            n + 1,
            "gives up" if n + 1 == curve.tries else ("up to " if curve.jitter else "") + format_duration(waits[n]),
            format_duration(sum(waits[:n])),
        )
        for n in range(min(curve.tries, _MAX_ROWS))
    )
    return html(
        _PICTURE,
        curve=json.dumps(asdict(curve)),
        total="Gives up at once" if curve.tries == 1 else f"Gives up after {curve.total}",
        whose=caption,
        which=f"first {_MAX_ROWS} " if curve.tries > _MAX_ROWS else "",
        tries=curve.tries,
        code=curve.code,
        rows=join(rows),
    )


def _job_row(visit: Visit, job: JobOptions) -> Html:
    curve = _curve_or_error(job)
    if isinstance(curve, str):
        policy, total = html('<span class="bad">{}</span>', curve), "unknown"
    else:
        policy = html("the default" if job.backoff is default_backoff else "<code>{}</code>", cut(curve.code))
        total = "one failure" if curve.tries == 1 else curve.total
    return html(
        '<tr><th scope="row" class="typed"><a href="{}">{}</a></th><td class="m typed">{}</td><td class="n">{:,}</td>'
        '<td class="n">{}</td></tr>',
        visit.url("backoff", job=job.name),
        cut(job.name, 60),
        policy,
        job.max_attempts,
        total,
    )


def _curve_or_error(job: JobOptions) -> _Curve | str:
    try:
        return _curve(SHORTEST if job.backoff is default_backoff else job.backoff, job.max_attempts)
    except Exception as error:  # noqa: BLE001  (the app's own function may raise anything)
        return f"The backoff function raised {error!r:.200}, so workers will use the default backoff instead."


def _curve(policy: Policy, tries: int) -> _Curve:
    if isinstance(policy, Jitter):
        inner = _curve(policy.inner, tries)
        return replace(inner, jitter=True, code=inner.own[1] if inner.own else f"Jitter({inner.code})")
    # Only call the policy with the attempt numbers that a worker would pass.
    most = _MAX_ROWS if isinstance(policy, Fixed | Exponential) else _MAX_DELAYS
    waits = [delay_ms(policy, n) for n in range(1, min(tries, most + 1))] or [0]
    while len(waits) > 1 and waits[-1] == waits[-2]:
        waits.pop()
    if isinstance(policy, Fixed):
        return _Curve(
            tries, waits, f"Fixed({_as_timedelta(policy.ms)})", "fixed", policy.ms, max(policy.ms, SHORTEST.cap)
        )
    if isinstance(policy, Exponential):
        code = f"Exponential({_as_timedelta(policy.base)}, {_as_timedelta(policy.cap)})"
        return _Curve(tries, waits, code, base=policy.base, cap=policy.cap)
    # Only a module's own function can be written by its name. `Jitter` takes a function, but no list.
    code = function = str(getattr(policy, "__qualname__", ""))
    if not code.isidentifier():
        code = str([ms / 1_000 if ms % 1_000 else ms // 1_000 for ms in waits])
        function = f"lambda n: timedelta(seconds={code}[min(n, {len(waits)}) - 1])"
    return _Curve(tries, waits, code, own=(code, f"Jitter({function})"), is_estimate=tries > most + 1)


def _as_timedelta(ms: int) -> str:
    """Format a delay as Python code, in the largest unit that divides it. backoff.js does the same."""
    unit, size = next((unit, size) for unit, size in _UNITS.items() if ms % size == 0)
    return f"timedelta({unit}={ms // size})"
