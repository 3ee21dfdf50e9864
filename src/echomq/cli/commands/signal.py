"""`echomq signal`: send a job a signal."""

from __future__ import annotations

from typing import Annotated

import typer

from echomq.cli import chosen_app
from echomq.cli.commands.job import locate
from echomq.cli.shared import Fence, Json, Url, WireText, Yes, confirm, connected, queue_name, report, require_yes


def signal(
    job_id: Annotated[
        str,
        typer.Argument(
            metavar="ID", description="The job's id, or the own_id that it was sent with.", show_default=False
        ),
    ],
    name: Annotated[str, typer.Argument(metavar="NAME", description="The signal's name.", show_default=False)],
    value: Annotated[
        str, typer.Argument(metavar="VALUE", description="The signal's value, as JSON.", show_default=False)
    ],
    queue: Annotated[
        str | None,
        typer.Option(
            "--queue",
            "-q",
            metavar="QUEUE",
            description="The job's queue. Default: search all queues.",
            callback=queue_name,
        ),
    ] = None,
    yes: Yes = False,
    url: Url = None,
    fence: Fence = None,
    wire: WireText = None,
    json: Json = False,
) -> None:
    """Send a signal to a job.

    With --app, the value is checked against the type of the app's Signal with that name, and encoded with the app's
    codec. A value that cannot be checked is sent only after confirmation. Only the first value sent for a signal is
    used. Put -- before a negative number.

    Exit codes: 0 success; 1 signal not accepted, not confirmed, or server unreachable; 2 invalid arguments or no such
    job.

    \b
    Examples:
      echomq signal order-17 paid 4200 --app tasks:mq
      echomq signal order-17 review '{"approved": true}' --app tasks:mq
    """
    from echomq.app.app import DEFAULT_MAX_PAYLOAD
    from echomq.app.inspect.signal_sending import sending
    from echomq.app.payload.user_codecs import Codecs
    from echomq.cli import output

    mq = chosen_app.app()
    codecs, max_bytes = (Codecs(None), DEFAULT_MAX_PAYLOAD) if mq is None else (mq.codecs, mq.max_payload)
    with connected(url, fence, wire) as conn:
        where, job_id = locate(conn, job_id, queue)
        found = conn.run(sending(where, job_id, name, codecs, max_bytes))
        encoded = found.encoded(value)
        advice = None if mq or found.is_checked else "To check the value against the signal's type, pass --app."
        for remark in filter(None, (found.not_awaited, found.unchecked, advice)):
            output.warn(remark)
        if not found.is_checked:
            require_yes(json=json, yes=yes)
            confirm("Send the value without checking it?", yes=yes)
        conn.run(found.send(encoded))
    about: dict[str, object] = {"id": job_id, "queue": where, "signal": name, "outcome": "sent"}
    about |= {"checked": found.is_checked, "awaited": found.not_awaited is None}
    report(about, f"job {job_id} of queue {where} accepted the signal {name!r}", json=json)
