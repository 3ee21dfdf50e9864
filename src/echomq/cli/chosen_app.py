"""The app that `--app` or `ECHOMQ_APP` selects for a command. It supplies the server, fence, prefix and time zone."""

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
    """The app that the user selected, as an import target such as `tasks:mq`."""

    target: str
    typed: bool
    """Whether the app was given on the command line rather than in the environment."""

    @cached_property
    def app(self) -> App:
        from echomq.app.app_loader import load_app, load_imports

        with redirect_stdout(sys.stderr):  # keep the app's own output out of the JSON
            load_imports(mq := load_app(self.target))
        return mq


_choice: Final = ContextVar[Choice | None]("choice", default=None)


@contextmanager
def choosing(choice: Choice | None) -> Generator[None]:
    token = _choice.set(choice)
    try:
        yield
    finally:
        _choice.reset(token)


def choice() -> Choice | None:
    return _choice.get()


def app() -> App | None:
    """Return the selected app, importing it on first use, or None if no app is selected."""
    return None if (chosen := choice()) is None else chosen.app


def scope() -> tuple[str, tuple[str, ...]]:
    """Return the app's queue prefix and the queues that the app itself names. Both are empty without an app."""
    return ("", ()) if (mq := app()) is None else mq.scope()


def functions() -> Mapping[str, Any]:
    """Return the app's job functions by name, or an empty mapping if no app is selected."""
    from echomq.app.inspect.arguments import functions_of

    return {} if (mq := app()) is None else functions_of(mq)


def check_same_server(url: str | None) -> None:
    """Raise if ECHOMQ_APP and ECHOMQ_URL point to different servers, since it is unclear which server is meant."""
    if not url or (chosen := choice()) is None or chosen.typed:
        return
    app_server = chosen.app.backend.connections.server
    servers = {
        server.target and (server.target.name, server.target.database)
        for server in (app_server, app_server.with_url(url))
    }
    if len(servers) > 1:
        raise InvalidInputError(
            "ECHOMQ_APP and ECHOMQ_URL point to different servers: unset one of them, or pass --app or --url"
        )


def zone() -> str:
    """Return the app's time zone, or UTC."""
    return "UTC" if (mq := app()) is None else mq.tz


def target(argument: str | None) -> str | None:
    """Return the app's import target for a command with an APP argument. The argument overrides ECHOMQ_APP."""
    chosen = choice()
    if chosen is None or argument is None:
        return argument if chosen is None else chosen.target
    if chosen.typed and argument != chosen.target:
        raise InvalidInputError(
            f"{argument!r:.200} and --app {chosen.target!r:.200} name different apps: pass only one"
        )
    return argument


def needed(argument: str | None, usage: str) -> str:
    """Like `target`, but raise if no app was given."""
    if (found := target(argument)) is None:
        raise InvalidInputError(f"APP is missing: run {usage}, or set ECHOMQ_APP")
    return found
