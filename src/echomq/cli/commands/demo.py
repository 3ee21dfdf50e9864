"""`echomq demo`: hash files with a real server and worker, and check that no job was lost or run twice."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Annotated

import typer

from echomq.identity.errors import InvalidInputError

if TYPE_CHECKING:
    from echomq.cli.demo.files import Listing

INTERRUPTED = 130


def demo(
    folder: Annotated[
        str | None,
        typer.Argument(
            metavar="FOLDER",
            description="The folder whose files to hash. Default: Python's standard library.",
            show_default=False,
        ),
    ] = None,
    json: Annotated[bool, typer.Option("--json", description="Print only the totals, as JSON.")] = False,
) -> None:
    """Run a demo that hashes files with jobs.

    Runs one job for each file under FOLDER and checks that each was hashed exactly once. It includes a job that fails
    twice, one that always fails, one that snoozes, some scheduled jobs and a schedule. It uses the embedded server and
    cleans up afterwards.

    Exit codes: 0 every file was hashed once; 1 the check failed; 2 FOLDER cannot be used.

    \b
    Examples:
      echomq demo
      echomq demo ~/pictures
      echomq demo --json
    """
    from echomq.cli.demo.files import SKIPPED_FOLDERS, default_folder, list_files, printable_path
    from echomq.cli.demo.run import run_demo
    from echomq.cli.demo.view import view_for
    from echomq.cli.output import prepare
    from echomq.wire.embedded import find_home

    prepare()
    home = find_home(may_share=True)  # the demo has queues of its own
    server_folders = [str(home.resolve())]
    try:
        listing = (
            list_files(default_folder(), without=SKIPPED_FOLDERS, own=server_folders)
            if folder is None
            else _list_user_folder(folder, server_folders)
        )
        if not json:
            print(
                f"{len(listing.files):,} files under {printable_path(listing.root)}; "
                f"server in {printable_path(str(home))}",
                flush=True,
            )
        with view_for(machine=json) as view:
            totals = run_demo(listing, home, view)
    except KeyboardInterrupt:
        print("echomq: interrupted; the demo has deleted its queues", file=sys.stderr)
        raise typer.Exit(INTERRUPTED) from None
    if json:
        print(totals.json())
    else:
        for line in totals.lines():
            print(line)
    raise typer.Exit(0 if totals.ok else 1)


def _list_user_folder(folder: str, server_folders: list[str]) -> Listing:
    """List the user's folder, turning any error into `InvalidInputError`."""
    from echomq.cli.demo.files import list_files, printable_path

    if not folder:
        raise InvalidInputError("FOLDER must not be empty")
    try:
        return list_files(folder, own=server_folders)
    except FileNotFoundError:
        raise InvalidInputError(f"there is no folder {printable_path(folder)}") from None
    except NotADirectoryError:
        raise InvalidInputError(f"{printable_path(folder)} is not a folder") from None
    except OSError as error:
        raise InvalidInputError(f"could not list the folder {printable_path(folder)}: {error.strerror}") from None
