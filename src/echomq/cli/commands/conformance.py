"""`echomq conformance`: run the conformance scenarios against a server."""

from __future__ import annotations

import os
import signal
from contextlib import closing, contextmanager
from typing import TYPE_CHECKING, Annotated, Final

import typer

from echomq.cli.shared import Fence, WireText, parse_wire, server_and_fence

if TYPE_CHECKING:
    from collections.abc import Generator

    from echomq.conformance import ScenarioResult

_DETAIL_LABELS: Final = {"FAIL": "Failure", "skip": "Skipped"}


def conformance(
    url: Annotated[
        str | None,
        typer.Argument(
            metavar="URL",
            description="The server to check. Default: the app's server, then $ECHOMQ_URL, then the embedded server.",
            show_default=False,
        ),
    ] = None,
    wire: WireText = None,
    only: Annotated[
        list[str] | None, typer.Option(description="Run only this scenario. May be repeated.", metavar="NAME")
    ] = None,
    json: Annotated[bool, typer.Option("--json", description="Print one JSON object and nothing else.")] = False,
    fence: Fence = None,
) -> None:
    """Check that a server follows the protocol.

    Prints one line per scenario, with details for any that fail.

    Each scenario uses its own queue and cleans up afterwards, so this is safe on a server in use. The `stale` scenario
    flushes the script cache once, which makes other clients reload their scripts.

    Exit codes: 0 all scenarios passed or were skipped; 1 a scenario failed, or the server is unreachable, is full,
    denies this user a needed command, or went down during the run; 2 invalid arguments.

    \b
    Examples:
      echomq conformance
      echomq conformance valkey://localhost:6379
      echomq conformance valkey://localhost:6379 --wire 6
      echomq conformance --only claim --only stale --json
    """
    from echomq.cli import chosen_app, output
    from echomq.cli.usage_errors import fail
    from echomq.conformance import ScenarioStatus, choose, run
    from echomq.conformance.server_under_test import ServerUnderTest
    from echomq.protocol.errors import WireError
    from echomq.wire import FENCE, Source

    asked = parse_wire(wire)
    scenarios = choose(only or [])
    results: list[ScenarioResult] = []
    where: str | Source | None = url or os.environ.get("ECHOMQ_URL") or None
    if chosen_app.choice():
        where, fence = server_and_fence(url, fence, creates=True)
    with _unwind_on_sigterm(), ServerUnderTest(where, wire=asked, fence=fence or FENCE) as target:
        server, wire_used = target.server(), target.wire
        ended: WireError | None = None
        try:
            with closing(run(target, scenarios)) as running:
                for result in running:
                    results.append(result)
                    if not json:
                        print(_line(result), flush=True)
        except WireError as error:
            if not results:
                raise
            ended = error
    counts = {status: sum(result.status is status for result in results) for status in ScenarioStatus}
    seconds = sum(result.seconds for result in results)
    if json:
        document = {
            "server": server,
            "wire": wire_used,
            "total": len(results),
            **{status.value.lower(): count for status, count in counts.items()},
            "seconds": round(seconds, 3),
            "error": None if ended is None else str(ended),
            "scenarios": [_as_json(result) for result in results],
        }
        output.document(document, whole=True)
    else:
        print(
            f"{len(results)} scenarios on {server}, wire {wire_used}: "
            f"{counts[ScenarioStatus.OK]} ok, {counts[ScenarioStatus.FAIL]} failed, "
            f"{counts[ScenarioStatus.SKIP]} skipped, in {seconds:.1f} s"
        )
    if ended is not None:
        fail(str(ended), 1)  # write only to stderr: with --json, the document above already includes the error
    raise typer.Exit(1 if counts[ScenarioStatus.FAIL] else 0)


@contextmanager
def _unwind_on_sigterm() -> Generator[None]:
    """Make SIGTERM unwind the stack like Ctrl-C, so that the scenarios delete their keys."""
    before = signal.signal(signal.SIGTERM, _exit)
    try:
        yield
    finally:
        signal.signal(signal.SIGTERM, before)


def _exit(number: int, _frame: object) -> None:
    raise SystemExit(128 + number)


def _line(result: ScenarioResult) -> str:
    text = f"{result.status.value:<4} {result.name:<24} {result.contract}"
    return f"{text} {_DETAIL_LABELS[result.status.value]}: {result.seen}" if result.seen else text


def _as_json(result: ScenarioResult) -> dict[str, object]:
    return {
        "name": result.name,
        "status": result.status.value.lower(),
        "contract": result.contract,
        "seen": result.seen,
        "ms": round(result.seconds * 1_000, 1),
    }
