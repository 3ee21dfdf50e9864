"""Gives a child process the server that its parent's app uses: a test's, or that of `--url` or `use_server()`.

A child imports the app anew, and so would use the app's own server. EchoMQ's children get an `Address`. A child of
`multiprocessing` gets the names of the globals that hold the app, and redirects it if it imports one of them. So a
pool that doesn't use the app doesn't load it. For Django's tests, see `client/django_tests.py`.
"""

from __future__ import annotations

import sys
from dataclasses import dataclass, replace
from functools import partial
from types import ModuleType
from typing import Any, Final, NoReturn, cast
from weakref import WeakSet

from echomq.helpers.after_import import after_import
from echomq.helpers.inheritance import pass_to_children
from echomq.helpers.loaded_modules import globals_of
lazy from echomq.app.client.client import Client
lazy from echomq.app.errors import EagerError
lazy from echomq.app.jobs.job_function import JobFunction
lazy from echomq.wire import Wire

EAGER_IN_CHILD: Final = (
    "mq.eager() has no server that a child of multiprocessing could use; use mq.testing() instead, or send from the "
    "parent process"
)


@dataclass(frozen=True, slots=True, repr=False)
class Redirect:
    """How an app's backend differs from the one that its import gives it. The URL in `server` may have a password."""

    server: tuple[str | None, Wire | None] | None
    test_prefix: str
    under_test: bool
    is_eager: bool = False

    @staticmethod
    def of(mq: Client) -> Redirect | None:
        """Return the app's redirect, or None if it has none."""
        chosen = mq.internal_chosen_backend
        if chosen.server_override is None and chosen.test is None:
            return None
        return Redirect(chosen.server_override, chosen.test_prefix, chosen.test is not None, chosen.eager is not None)

    def apply(self, mq: Client) -> None:
        """Redirect an app that a child process has imported."""
        if self.server is not None:
            url, wire = self.server
            mq.use_server(url, wire=wire)
            if self.under_test and url is not None:
                connections = mq.backend.connections.for_tests(url)
                mq.swap_backend(replace(mq.backend, connections=connections, test=_PARENTS_TEST))
        if self.test_prefix:
            mq.swap_backend(replace(mq.backend, test_prefix=self.test_prefix))
        if self.is_eager and mq.backend.eager is None:
            mq.swap_backend(replace(mq.backend, test=_PARENTS_TEST, eager=_PARENTS_TEST))


class _ParentsTest:
    """Stands for a test that runs in the parent process. In eager mode it also replaces the server, and refuses."""

    def ahead_ms(self) -> int:
        """Return 0, because the test's clock stays in the parent."""
        return 0

    def __getattr__(self, name: str) -> NoReturn:
        raise EagerError(EAGER_IN_CHILD)


_PARENTS_TEST: Final[Any] = _ParentsTest()


type _Holders = dict[str, str]
"""For each module that holds an app or one of its jobs, the name of such a global."""


class _Redirects:
    """The redirects of this process. Unpickling it in a child gives them to that process."""

    def __init__(self) -> None:
        self._apps = WeakSet[Any]()
        """The apps that are or were redirected here."""
        self._inherited: dict[int, tuple[Redirect, _Holders]] = {}
        """The parent's redirects of the apps that this process has not imported yet."""

    def watch(self, mq: Client) -> None:
        """Pass the app's redirect, as it is at their start, to this process's children. Call it after each change."""
        if Redirect.of(mq) is not None:
            self._apps.add(mq)
            pass_to_children("redirects", self)

    def __reduce__(self) -> tuple[object, ...]:
        own = [(redirect, _holders(mq)) for mq in tuple(self._apps) if (redirect := Redirect.of(mq))]
        return _inherit, ([*own, *self._inherited.values()],)

    def inherit(self, redirects: list[tuple[Redirect, _Holders]]) -> None:
        self._inherited = dict(enumerate(redirects))
        for number, (_, holders) in enumerate(redirects):
            after_import(holders, partial(self._on_import, number, holders))

    def _on_import(self, number: int, holders: _Holders, module: ModuleType) -> None:
        # The parent's script is `__mp_main__` here. A global that the parent has set after its import is missing.
        mq = _app_of(vars(module).get(holders.get(module.__name__, "")))
        if isinstance(mq, Client) and number in self._inherited:
            self._inherited.pop(number)[0].apply(mq)


REDIRECTS: Final = _Redirects()


def _inherit(redirects: list[tuple[Redirect, _Holders]]) -> _Redirects:
    REDIRECTS.inherit(redirects)
    return REDIRECTS


def _app_of(value: Any) -> object:
    """Return the app of a job, and any other value as it is. `isinstance` would make a lazy proxy load itself."""
    return value.mq if issubclass(type(cast("object", value)), JobFunction) else value


def _holders(mq: Client) -> _Holders:
    holders: _Holders = {}
    for module_name, module in sys.modules.copy().items():
        for name, value in globals_of(module).items():
            if _app_of(value) is mq:
                holders.setdefault(module_name, name)  # later ones may have been set after the import
    return holders
