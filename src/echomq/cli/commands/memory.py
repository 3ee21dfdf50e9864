"""`echomq memory`: show which queues fill the server, and with what."""

from __future__ import annotations

from echomq.cli.shared import AnyQueue, Fence, Json, Url, WireText, connected, known_queues
from echomq.identity.errors import EchoMQError


def memory(
    queue: AnyQueue = None, url: Url = None, fence: Fence = None, wire: WireText = None, json: Json = False
) -> None:
    """Show what is using the server's memory.

    Estimates the memory used by each queue's waiting jobs, dead jobs and results, largest queue first. Waiting jobs
    include scheduled and running ones. On a large database, only a sample of the keys is measured.

    Exit codes: 0 success; 1 server unreachable, or it does not allow memory usage to be measured; 2 invalid arguments
    or no such queue.

    \b
    Examples:
      echomq memory
      echomq memory mail --json
    """
    from echomq.app.inspect.queue_memory import estimate, format_bytes
    from echomq.app.inspect.server_memory import memory_by_primary
    from echomq.cli import output

    with connected(url, fence, wire) as conn:
        servers = conn.run(memory_by_primary())
        found = conn.run(estimate(known_queues(conn, [queue] if queue else [])))
    if found.refusals and not found.queues:
        raise EchoMQError(found.refusal_note)
    warnings = [found.refusal_note] if found.refusals else []
    if json:
        output.document(
            {
                "queues": [
                    {"queue": name, "waiting_bytes": waiting, "dead_bytes": dead, "result_bytes": results}
                    for name, (waiting, dead, results) in found.queues.items()
                ],
                "sampled_share": found.sampled_share,
                "servers": [
                    {"address": address or None, "used_bytes": used, "max_bytes": limit or None}
                    for address, (used, limit) in servers.items()
                ],
                "warnings": warnings,
            }
        )
        return
    if found.queues:
        rows = [[name, *map(format_bytes, (*sizes, sum(sizes)))] for name, sizes in found.queues.items()]
        output.table(("queue", ">waiting jobs", ">dead jobs", ">results", ">total"), rows)
    output.line(found.basis if found.queues else "There are no queues on this server.")
    for address, (used, limit) in servers.items():
        of_limit = f" of {format_bytes(limit)} ({used / limit:.0%})" if limit else ", and has no maxmemory limit"
        output.line(f"{address or 'The server'} uses {format_bytes(used)}{of_limit}.")
    if found.queues:
        total = format_bytes(sum(map(sum, found.queues.values())))
        output.line(f"These queues hold {total} in all, not counting their lanes and deduplication keys.")
    for warning in warnings:
        output.warn(warning)
