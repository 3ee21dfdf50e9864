"""The `echomq` command line: `program` is the entry point, and `commands` has the commands."""

import sys

from echomq._startup import pause_collector


def main() -> None:
    """Run the `echomq` command and exit with its exit code."""
    if sys.argv[1:2] == ["worker"]:
        pause_collector()  # the worker command turns garbage collection back on after its imports
    # Imported late, like the commands, to keep importing this package cheap.
    from echomq.cli.program import run

    run()
