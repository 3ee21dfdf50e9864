"""`echomq server`: run the embedded server in the foreground."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer


def server(
    home: Annotated[
        Path | None,
        typer.Option(
            description="The server's data folder. Default: the app's folder, then $ECHOMQ_HOME, then .echomq.",
            metavar="FOLDER",
        ),
    ] = None,
    durable: Annotated[
        bool | None,
        typer.Option(
            "--durable/--no-durable",
            description="Sync every write, or once a second. Default: as the app says, else every write except on "
            "macOS.",
            show_default=False,
        ),
    ] = None,
) -> None:
    """Run the embedded server.

    Runs in the foreground until SIGINT or SIGTERM. Apps start this server automatically; use this command to watch it
    or keep it running.

    Exit codes: 0 stopped by a signal; 1 it could not start, exited unexpectedly, or is already running in that folder;
    2 invalid arguments.

    \b
    Examples:
      echomq server
      echomq server --home /var/lib/echomq --no-durable
    """
    from echomq.cli import chosen_app
    from echomq.identity.errors import InvalidInputError
    from echomq.wire.embedded import serve

    if home is None and (mq := chosen_app.app()):
        server = mq.backend.connections.server
        if server.target is not None:
            raise InvalidInputError(
                f"the app uses {server!r}, not the embedded server: pass --home to start an embedded server anyway"
            )
        serve(server.home, durable=server.durable if durable is None else durable)
    else:
        serve(home, durable=durable)
