"""The app that `--app` or `ECHOMQ_APP` names while a command runs. It brings its server, fence, prefix and zone."""

from __future__ import annotations

import sys
from collections.abc import Generator, Mapping
from contextlib import contextmanager, redirect_stdout
from contextvars import ContextVar
from dataclasses import dataclass
from functools import cached_property
from typing import TYPE_CHECKING, Any, Final

from echomq.identity.errors import InvalidInputError

if TYPE_CHECKING:
    from echomq.app.app import App


@dataclass
class Choice:
    """An app as the user has named it."""

    target: str
    typed: bool
    """Whether it stands on the command line, and not in the environment."""

    @cached_property
    def app(self) -> App:
        from echomq.app.processes.app_loader import load_app, load_imports

        with redirect_stdout(sys.stderr):  # what the app prints must not get into the JSON
            load_imports(mq := load_app(self.target))
        return mq


_choice: Final = ContextVar[Choice | None]("choice", default=None)


@contextmanager
def choosing(choice: Choice | None) -> Generator[None, None, None]:
    token = _choice.set(choice)
    try:
        yield
    finally:
        _choice.reset(token)


def choice() -> Choice | None:
    return _choice.get()


def app() -> App | None:
    """Import the app on first use. Return None if none is named."""
    return None if (chosen := choice()) is None else chosen.app


def scope() -> tuple[str, tuple[str, ...]]:
    """Return the prefix of the queues that a command is about, and those of them that are known beforehand."""
    return ("", ()) if (mq := app()) is None else mq.scope()


def functions() -> Mapping[str, Any]:
    """Return the app's job functions by name; none without an app."""
    from echomq.app.inspect.arguments import functions_of

    return {} if (mq := app()) is None else functions_of(mq)


def check_same_server(url: str | None) -> None:
    """Refuse ECHOMQ_APP beside an ECHOMQ_URL that is not its server, since either may be meant."""
    if not url or (chosen := choice()) is None or chosen.typed:
        return
    own = chosen.app.backend.connections.server
    servers = {each.target and (each.target.name, each.target.database) for each in (own, own.with_url(url))}
    if len(servers) > 1:
        raise InvalidInputError("ECHOMQ_APP and ECHOMQ_URL name two servers: unset one of them, or give --app or --url")


def zone() -> str:
    """Return the app's time zone, or UTC."""
    return "UTC" if (mq := app()) is None else mq.tz


def target(argument: str | None) -> str | None:
    """Return the app of a command that also takes it as an argument, which wins over the environment."""
    chosen = choice()
    if chosen is None or argument is None:
        return argument if chosen is None else chosen.target
    if chosen.typed and argument != chosen.target:
        raise InvalidInputError(f"{argument!r:.200} and --app {chosen.target!r:.200} are two apps: give one of them")
    return argument


def needed(argument: str | None, usage: str) -> str:
    """Like `target`, for a command that cannot do without an app."""
    if (found := target(argument)) is None:
        raise InvalidInputError(f"APP is missing: write {usage}, or set ECHOMQ_APP")
    return found
