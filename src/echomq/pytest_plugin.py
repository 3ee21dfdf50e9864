"""The pytest plugin: fixtures that run an app on a throwaway server (docs/testing.md).

It is installed with the package and costs nothing until a fixture is used. The fixtures are synchronous, so they work
with plain tests and with any async plugin. Under xdist each worker has its own server.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from typing import TYPE_CHECKING, cast

import pytest

if TYPE_CHECKING:
    from echomq.api import EchoMQ
    from echomq.testing.throwaway_server import Throwaway

__all__ = ["echomq", "echomq_app", "echomq_eager", "echomq_server", "echomq_session"]


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the settings that name the app and, optionally, a server."""
    parser.addini("echomq_app", "the EchoMQ app under test, as MODULE:OBJECT (for example, tasks:mq)")
    parser.addini(
        "echomq_url",
        "the URL of a server for the tests, on which each test gets its own queues (default: a temporary server)",
    )
    group = parser.getgroup("echomq", "EchoMQ")
    group.addoption(
        "--echomq-url", metavar="URL", help="run the tests on the server at this URL instead of a temporary one"
    )


@pytest.fixture(scope="session")
def echomq_server(pytestconfig: pytest.Config) -> Iterator[Throwaway | str]:
    """The session's server: the URL in `--echomq-url`, `echomq_url` or `ECHOMQ_TEST_URL`, or else a `Throwaway`."""
    from echomq.testing.throwaway_server import Throwaway
    from echomq.wire.server_choice import ENV_TEST_URL

    if url := pytestconfig.getoption("echomq_url") or pytestconfig.getini("echomq_url") or os.environ.get(ENV_TEST_URL):
        yield url
        return
    with Throwaway() as server:
        yield server


@pytest.fixture
def echomq_app(pytestconfig: pytest.Config) -> EchoMQ:
    """The app named by the `echomq_app` setting. Override this fixture to supply the app yourself."""
    return _configured_app(pytestconfig, "a fixture echomq_app in conftest.py that returns it")


def _configured_app(config: pytest.Config, alternative: str) -> EchoMQ:
    from echomq.app.app_loader import load_app
    from echomq.identity.errors import InvalidInputError

    target: str = config.getini("echomq_app")
    if not target:
        pytest.fail(
            "no EchoMQ app is configured for the tests: set echomq_app = tasks:mq in pytest's settings, or define "
            + alternative,
            pytrace=False,
        )
    try:
        return cast("EchoMQ", load_app(target))
    except InvalidInputError as error:
        pytest.fail(f"echomq_app = {target}: {error}", pytrace=False)


@pytest.fixture(scope="session")
def echomq_session(pytestconfig: pytest.Config, echomq_server: Throwaway | str) -> Iterator[EchoMQ]:
    """The app named by the `echomq_app` setting, kept off its real server for the whole test run.

    This covers what `echomq` does not, such as fixtures with a wider scope. Their jobs go to separate queues, which a
    test with `echomq` does not see. With pytest-django, you don't need this fixture.
    """
    app = _configured_app(pytestconfig, "a session fixture of your own that yields inside `with mq.testing():`")
    # Don't share the session's `Throwaway`, or the queues of each test would get a prefix.
    with app.testing(echomq_server if isinstance(echomq_server, str) else None):
        yield app


@pytest.fixture
def echomq(echomq_app: EchoMQ, echomq_server: Throwaway | str) -> Iterator[EchoMQ]:
    """The app under test, on the session's server, with empty queues.

    `mq.drain()`, `mq.clock`, `mq.assert_enqueued(...)` and so on work during the test.
    """
    with echomq_app.testing(echomq_server):
        yield echomq_app


@pytest.fixture
def echomq_eager(echomq_app: EchoMQ) -> Iterator[EchoMQ]:
    """The app under test in eager mode: there is no server, and each job runs as it is enqueued."""
    with echomq_app.eager():
        yield echomq_app
