"""`echomq server`: run the embedded server in the foreground."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer


def server(
    home: Annotated[
        Path | None,
        typer.Option(help="The server's folder. Default: $ECHOMQ_HOME, else .echomq in the project.", metavar="FOLDER"),
    ] = None,
    durable: Annotated[bool, typer.Option("--durable", help="Fsync every write instead of once a second.")] = False,
) -> None:
    """Run the embedded server.

    Runs in the foreground until SIGINT or SIGTERM. Apps start this server automatically; use this command to watch it
    or keep it running.

    Exit codes: 0 stopped by a signal; 1 it could not start, exited unexpectedly, or is already running in that folder;
    2 invalid arguments.

    \b
    Examples:
      echomq server
      echomq server --home /var/lib/echomq --durable
    """
    from echomq.wire.embedded import serve

    serve(home, durable=durable)
