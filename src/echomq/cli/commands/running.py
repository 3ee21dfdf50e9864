"""`echomq running`: list the active jobs and their workers."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Final

import typer

from echomq.cli.shared import AnyQueue, Fence, Json, Url, WireText, connected, known_queues
from echomq.identity.text import counted, first_line
from echomq.identity.times import as_ms, format_duration

if TYPE_CHECKING:
    from echomq.app.inspect.jobs import JobInfo

HEADINGS: Final = ("id", "name", "queue", "worker", ">running for", ">attempts", "lane", "progress", "notes")


def running(
    queue: AnyQueue = None,
    payload: Annotated[
        bool, typer.Option("--payload", help="Show the arguments, which may contain private data.")
    ] = False,
    url: Url = None,
    fence: Fence = None,
    wire: WireText = None,
    json: Json = False,
) -> None:
    """List the active jobs and their workers.

    The longest-running job comes first. A job that has just started may not show its worker and running time yet.

    Exit codes: 0 success; 1 server unreachable; 2 invalid arguments or no such queue.

    \b
    Examples:
      echomq running
      echomq running mail --json
    """
    from echomq.app.inspect import jobs
    from echomq.cli import job_rows, output
    from echomq.protocol import discovery

    with connected(url, fence, wire) as conn:
        found = conn.run(jobs.running(known_queues(conn, [queue] if queue else [])))
        now_ms = conn.run(discovery.clock(queue or ""))
        clocks = {name: conn.run(discovery.clock(name)) for name in {job.queue for job in found}}
    if json:
        output.document({"now_ms": now_ms, "running": [job_rows.info_json(job, payload=payload) for job in found]})
        return
    if found:
        headings = [*HEADINGS, "arguments"] if payload else HEADINGS
        output.table(headings, [_row(job, clocks[job.queue])[: len(headings)] for job in found])
    output.line(f"{counted(len(found), 'job')} running in {f'queue {queue}' if queue else 'all queues'}")


def _row(job: JobInfo, now_ms: int) -> list[str]:
    ran_ms = None if (started_ms := as_ms(job.started)) is None else max(0, now_ms - started_ms)
    arguments = [*map(repr, job.args or ()), *(f"{name}={value!r}" for name, value in (job.kwargs or {}).items())]
    cells = (job.id, job.name, job.queue, job.worker, format_duration(ran_ms), str(job.attempt), job.lane)
    progress = None if job.progress is None else first_line(str(job.progress))
    return [cell or "-" for cell in (*cells, progress, job.why, ", ".join(arguments))]
