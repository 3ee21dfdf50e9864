"""`manage.py echomq_worker`: Django's system checks, then `echomq worker` for the project's app."""

from __future__ import annotations

import sys
from functools import cache
from typing import Any

import typer
from django.conf import settings
from django.core.management import BaseCommand, CommandError, CommandParser

from echomq.cli import program
from echomq.django._app import ALIAS, OPTIONS, TARGET


@cache
def _flags() -> list[Any]:
    commands: Any = typer.main.get_command(program.build("worker"))
    options = [param for param in commands.commands["worker"].params if param.param_type_name == "option"]
    return [option for option in options if option.name != "app"]


class Command(BaseCommand):
    """Runs `echomq worker`. The flags are passed on as text, so they are parsed and validated in the same way."""

    help = "Run the project's tasks and jobs, with their retries and schedules, until SIGTERM or SIGINT."

    def add_arguments(self, parser: CommandParser) -> None:
        for flag in _flags():
            text = flag.help.replace("%", "%%")
            if flag.is_flag:
                parser.add_argument(*flag.opts, dest=flag.name, action="store_true", help=text)
            else:
                action = "append" if flag.multiple else "store"
                parser.add_argument(*flag.opts, dest=flag.name, action=action, metavar=flag.metavar, help=text)

    def handle(self, *_: Any, **options: Any) -> None:
        if OPTIONS.eager:
            raise CommandError(f'TASKS[{ALIAS!r}] has "eager": True, so jobs run where they are sent, without a worker')
        words = ["worker", TARGET]
        if isinstance(urls := getattr(settings, "ROOT_URLCONF", None), str) and urls in sys.modules:
            # The system checks imported the URLconf, so child processes must import it too to see the same tasks.
            words.append(f"--import={urls}")
        for flag in _flags():
            given: Any = options[flag.name]
            name = max(flag.opts, key=len)
            if flag.is_flag:
                words += [name] if given else []
            elif given is not None:
                values: Any = given if flag.multiple and not isinstance(given, str) else [given]
                words += [f"{name}={value}" for value in values]
        try:
            program.run(words)
        except SystemExit as end:
            if end.code:
                raise
