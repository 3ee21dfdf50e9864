"""The `echomq` program: loads the requested command and turns errors into exit codes.

An error is one sentence on stderr, with no traceback. Invalid input exits with 2; any other EchoMQ error, such as an
unreachable server, exits with 1. With `--json`, stdout also gets an object with the sentence in `error`.
"""

from __future__ import annotations

import os
import sys
from importlib import import_module
from typing import Annotated, Final

import typer

import echomq
from echomq.cli.usage_errors import fail, sentence

COMMANDS: Final = {
    "worker": "worker",
    "send": "send",
    "server": "server",
    "demo": "demo",
    "dash": "dash",
    "conformance": "conformance",
    "queues": "queues",
    "stats": "queues",
    "running": "running",
    "failures": "failures",
    "history": "history",
    "jobs": "jobs",
    "dead": "jobs",
    "job": "job",
    "lanes": "lanes",
    "schedules": "schedules",
    "cron": "cron",
    "workers": "workers",
    "health": "health",
    "audit": "audit",
    "pause": "queue_control",
    "resume": "queue_control",
    "drain": "queue_control",
    "obliterate": "queue_control",
    "set": "queue_control",
    "module": "module",
}
"""Maps each command to the module in `commands` whose `register(app)` adds it.

`echomq --help` loads all of these modules, so they import anything heavy inside their functions.
"""

_HELP: Final = """Jobs that run on time, on Valkey or Redis.

Run any command with --help for details and examples.

Exit codes: 0 success; 1 failure; 2 invalid arguments; 130 interrupted. Some commands have more; see their help.

\b
Examples:
  echomq demo
  echomq worker tasks:mq
  echomq queues --url valkey://localhost:6379/0
  echomq stats --watch 2
  echomq dead mail --error timeout --retry
  echomq health
"""


def build(only: str | None = None) -> typer.Typer:
    """Build the program. If `only` names a command, load just its module, to start faster."""
    app = typer.Typer(
        name="echomq",
        help=_HELP,
        no_args_is_help=True,
        add_completion=False,
        pretty_exceptions_enable=False,
        rich_markup_mode=None,
        context_settings={"help_option_names": ["-h", "--help"]},
    )

    @app.callback()
    def echomq_(
        version: Annotated[
            bool, typer.Option("--version", help="Print the version and exit.", is_eager=True, callback=_version)
        ] = False,
    ) -> None:
        pass

    if only == "repeats":  # a hidden alias
        only = "schedules"
    modules = [COMMANDS[only]] if only in COMMANDS else dict.fromkeys(COMMANDS.values())
    for name in modules:
        import_module(f"echomq.cli.commands.{name}").register(app)
    return app


def _version(wanted: bool) -> None:
    if wanted:
        typer.echo(f"echomq {echomq.__version__}")
        raise typer.Exit


def run() -> None:
    machine = "--json" in _options(sys.argv[1:])
    try:
        program = build(sys.argv[1] if len(sys.argv) > 1 else None)
        raise SystemExit(program(standalone_mode=False))
    except echomq.InvalidInputError as error:
        fail(str(error), 2, error, machine=machine)
    except echomq.EchoMQError as error:
        fail(str(error), 1, error, machine=machine)
    except (KeyboardInterrupt, typer.Abort):
        raise SystemExit(130) from None
    except BrokenPipeError:
        # The reader closed the pipe. Stop Python from reporting that again when it flushes at exit.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        raise SystemExit(1) from None
    except Exception as error:
        # Usage errors are recognised by their attributes, because typer does not export their classes.
        message, code = getattr(error, "format_message", None), getattr(error, "exit_code", None)
        if message is None or not isinstance(code, int):
            raise
        if type(error).__name__ == "NoArgsIsHelpError":
            print(message(), file=sys.stderr)
            raise SystemExit(code) from None
        fail(sentence(error), code, error, machine=machine)


def _options(args: list[str]) -> list[str]:
    """Return the arguments before any `--`."""
    return args[: args.index("--")] if "--" in args else args
