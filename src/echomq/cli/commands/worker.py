"""`echomq worker`: run an app's jobs."""

# Don't postpone annotations in this module: Typer would compile each of them several times at every start.

import logging
import os
from contextlib import nullcontext
from datetime import timedelta
from functools import partial
from typing import Annotated, Any, Final

import typer

from echomq._startup import resume_collector
from echomq.cli import chosen_app
from echomq.cli.log_format import Format, Level
from echomq.cli.shared import Imports, WireText, check_not_url, integer, parse_wire, seconds, size
from echomq.identity.errors import EchoMQError, InvalidInputError

log: Final = logging.getLogger("echomq.worker")


def _concurrency(text: str) -> int | str:
    """Parse a number, `auto` or `auto:MAX`."""
    name, colon, maximum = str(text).partition(":")
    number = integer(1, 100_000)
    try:
        if name != "auto":
            return number(text)
        return f"auto:{number(maximum)}" if colon else name
    except typer.BadParameter:
        allowed = "a whole number, from 1 to 100000, is allowed, or auto, or auto:MAX with such a number"
        raise typer.BadParameter(f"{str(text)!r:.200}; {allowed}") from None


def worker(
    target: Annotated[str | None, typer.Argument(metavar="[APP]", help="The app, an EchoMQ, as in tasks:mq.")] = None,
    concurrency: Annotated[
        Any,
        typer.Option(
            "--concurrency",
            "-c",
            parser=_concurrency,
            metavar="N|auto[:MAX]",
            help="Jobs that run at once, over all queues. With auto it varies from 10 to MAX, by default 200, or "
            "25 if Django has a database without a connection pool.",
        ),
    ] = 10,
    queue: Annotated[
        list[str] | None,
        typer.Option(
            "--queue",
            "-q",
            metavar="NAME[=WEIGHT]",
            help="Serve this queue, with this share of the concurrency; may be repeated. Default: all, equally.",
        ),
    ] = None,
    strict: Annotated[
        bool, typer.Option("--strict", help="Serve a --queue only while those before it have nothing to claim.")
    ] = False,
    no_claim_ahead: Annotated[
        bool,
        typer.Option("--no-claim-ahead", help="Claim only for free slots, even if they then wait for the server."),
    ] = False,
    processes: Annotated[
        int,
        typer.Option(
            "--processes",
            "-p",
            parser=integer(1, 1_000),
            metavar="N",
            help="Worker processes, each with its own --concurrency; one that dies is replaced.",
        ),
    ] = 1,
    pool: Annotated[
        int | None,
        typer.Option(
            "--pool",
            parser=integer(1, 100_000),
            metavar="N",
            help="Processes per worker for jobs with process=True. Default: one per usable CPU, at most --concurrency.",
        ),
    ] = None,
    warm: Annotated[
        bool,
        typer.Option("--warm", help="Claim nothing until every process of the --pool has built its dependencies."),
    ] = False,
    preload: Annotated[
        bool,
        typer.Option(
            "--preload",
            help="Import the app once, and fork all processes from it, so that they share memory. Linux only.",
        ),
    ] = False,
    burst: Annotated[
        bool, typer.Option("--burst", help="Exit when no job is ready, without waiting for scheduled jobs.")
    ] = False,
    max_jobs: Annotated[
        int | None,
        typer.Option(parser=integer(1), metavar="N", help="Replace a worker process once it has claimed N jobs."),
    ] = None,
    max_rss: Annotated[
        int | None,
        typer.Option(
            parser=size, metavar="SIZE", help="Replace a worker process with more memory than this: 512M, 2G."
        ),
    ] = None,
    reload: Annotated[
        bool,
        typer.Option("--reload", help="For development: restart when a Python file under this folder changes."),
    ] = False,
    grace: Annotated[
        float,
        typer.Option(parser=seconds(0), metavar="SECONDS", help="How long active jobs get to finish at shutdown."),
    ] = 30.0,
    url: Annotated[
        str | None, typer.Option(metavar="URL", help="The server, instead of the one that the app names.")
    ] = None,
    wire: WireText = None,
    log_level: Annotated[
        Level | None,
        typer.Option(
            metavar="|".join(level.value for level in Level),
            help="How much to log on stderr; info is one line per job. Default: info, or the app's own set-up.",
        ),
    ] = None,
    log_format: Annotated[
        Format | None,
        typer.Option(
            metavar="|".join(choice.value for choice in Format),
            help="Log text, or one JSON object per line. Default: text, or the app's own set-up.",
        ),
    ] = None,
    log_payloads: Annotated[
        bool, typer.Option("--log-payloads", help="Also log job arguments, which may contain secrets.")
    ] = False,
    prune_schedules: Annotated[
        bool,
        typer.Option("--prune-schedules", help="Delete schedules that the app no longer declares."),
    ] = False,
    imports: Imports = None,
) -> None:
    """Run an app's jobs.

    The worker also handles retries, schedules and crash recovery. No separate scheduler is needed.

    On SIGTERM or SIGINT it stops claiming jobs and gives active jobs --grace seconds to finish. Any that remain go back
    to the queue without using up an attempt. Shutdown hooks and atexit functions run before it exits. A second signal
    skips the wait, and leaves those two seconds. While it is still connecting, one signal stops it at once.

    If functions that outlast their timeout hold every slot, it starts itself anew, under the same process id.

    With --processes, --max-jobs, --max-rss or --reload, a supervisor forwards signals to the workers and restarts any
    that die, with backoff. SIGHUP replaces the workers one at a time.

    Exit codes: 0 stopped (even while connecting) or burst finished; 1 refused by the server, no server for a burst
    (other workers wait for it), a failed first load with --warm, or a worker had to be killed; 2 invalid arguments.

    \b
    Examples:
      echomq worker tasks:mq
      echomq worker shop.tasks:mq --queue mail=3 --queue images --concurrency 50
      echomq worker tasks:mq --concurrency auto:50
      echomq worker tasks:mq --queue urgent --queue other --strict
      echomq worker tasks:mq --processes 4 --max-rss 512M
      echomq worker tasks:mq --pool 8 --preload
      echomq worker tasks:mq --reload
      echomq worker tasks:mq --burst --url valkey://localhost:6379/0
    """
    from echomq._system import system
    from echomq.app.processes.app_loader import Address
    from echomq.app.processes.pool_place import PROCESS_VARIABLE
    from echomq.app.worker.own_process import leave_pid_1
    from echomq.app.worker.preload import preloaded
    from echomq.app.worker.recycling import Restart
    from echomq.app.worker.worker import Worker, WorkerOptionsDict
    from echomq.cli.log_format import configure

    resume_collector()
    target = chosen_app.needed(target, "echomq worker MODULE:OBJECT")
    leave_pid_1(app_loaded=False)
    try:
        asked = parse_wire(wire)
        address = Address(
            target,
            server=(url, asked) if url is not None or asked is not None else None,
            prepare=partial(configure, log_level, log_format, target),
            imports=tuple(imports or ()),
        )
        shares = _queues(queue) if queue else None
        if strict:
            _check_strict(shares)
        options = WorkerOptionsDict(
            queues=shares,
            order="strict" if strict else "shares",
            concurrency=concurrency,
            claim_ahead=not no_claim_ahead,
            burst=burst,
            grace=_seconds(grace),
            max_jobs=max_jobs,
            max_rss=max_rss,
            pool=pool,
            warm=warm,
            log_payloads=log_payloads,
            prune_schedules=prune_schedules,
        )
        if burst and reload:
            raise InvalidInputError("--burst ends when nothing is left and --reload never ends: leave one of them out")
        if preload and reload:
            raise InvalidInputError(
                "--preload imports the app once and --reload at every change: leave one of them out"
            )
        # A stuck worker restarts itself with `exec`. On a platform without `exec`, run even a single worker under a
        # supervisor, which can replace it.
        if processes > 1 or reload or max_jobs is not None or max_rss is not None or not system.CAN_EXEC:
            from echomq.app.worker.supervisor import Supervisor

            with preloaded(address, supervises=True) if preload else nullcontext():
                configure(log_level, log_format)
                Supervisor(address, processes=processes, reload=reload, **options).run()
        else:
            restart = Restart()
            with preloaded(address) if preload else nullcontext() as mq:
                os.environ[PROCESS_VARIABLE] = "0"
                standalone = Worker(address.load() if mq is None else mq, address=address, **options)
                standalone.internal_run_standalone(restart)
    except EchoMQError as error:
        if log_format is not Format.JSON:
            raise
        configure(log_level, log_format)
        log.critical("%s", error)
        raise typer.Exit(2 if isinstance(error, InvalidInputError) else 1) from None


def _queues(args: list[str]) -> dict[str, int]:
    """Parse `NAME[=WEIGHT]` values. A name that contains `=` needs an explicit weight, as in `a=1=1`."""
    out: dict[str, int] = {}
    for word in args:
        check_not_url(word)
        name, equals, weight = word.rpartition("=")
        if not equals:
            name, weight = word, "1"
        if not (weight.isascii() and weight.isdigit()):
            raise InvalidInputError(
                f"--queue {word!r:.200}: {weight!r:.100} is not a weight; use a whole number, 1 or more"
            )
        if name in out:
            raise InvalidInputError(f"--queue {word!r:.200}: {name!r:.200} is named twice; name it once")
        out[name] = int(weight[:10])
    return out


def _check_strict(shares: dict[str, int] | None) -> None:
    if shares is None:
        raise InvalidInputError(
            "--strict serves queues in the order in which they are named: give --queue NAME for each in the order"
        )
    for name, weight in shares.items():
        if weight != 1:
            raise InvalidInputError(
                f"--strict goes by the order of the queues, not by weights: write --queue {name:.200}, or leave out "
                "--strict"
            )


def _seconds(grace: float) -> timedelta:
    try:
        return timedelta(seconds=grace)
    except (ValueError, OverflowError):
        raise InvalidInputError(f"--grace is {grace}; a number of seconds, 0 or more, is allowed") from None
