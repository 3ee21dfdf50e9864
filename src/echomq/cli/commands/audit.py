"""`echomq audit`: check a queue's invariants (protocol §12.1)."""

from __future__ import annotations

from typing import Annotated

import typer

from echomq.cli.shared import Fence, Json, Queue, Url, WireText, connected, known_queue
from echomq.identity.text import counted


def audit(
    queue: Queue,
    mend: Annotated[bool, typer.Option("--mend", help="Repair lane counts that are wrong.")] = False,
    url: Url = None,
    fence: Fence = None,
    wire: WireText = None,
    json: Json = False,
) -> None:
    """Check a queue for inconsistent data.

    Finds jobs that are in two states or in none, and lane counts that are wrong. It reads the whole queue in small
    steps, so it is safe on a queue in use. --mend repairs the lane counts and checks again.

    Exit codes: 0 no problems, or all repaired; 1 problems found, or server unreachable; 2 invalid arguments.

    \b
    Examples:
      echomq audit mail
      echomq audit mail --mend
    """
    from echomq.app.inspect.values import as_json
    from echomq.cli import output
    from echomq.protocol.verbs.audit import audit as audit_

    with connected(url, fence, wire) as conn:
        found = conn.run(audit_(known_queue(conn, queue), mend=mend))
        remaining = conn.run(audit_(queue)) if mend and found else found
    if json:
        lists = {"breaches": found, "left": remaining} if mend else {"breaches": found}
        output.document({"queue": queue} | {name: list(map(as_json, breaches)) for name, breaches in lists.items()})
    else:
        for breach in found:
            output.line(f"{breach.subject}: {breach.what}")
        text = counted(len(found), "problem") if found else "no problems"
        output.line(
            f"queue {queue}: {text}" + (f", {len(remaining):,} left after the repair" if mend and found else "")
        )
    raise typer.Exit(1 if remaining else 0)
