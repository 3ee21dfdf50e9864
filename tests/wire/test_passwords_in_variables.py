"""Error reports such as Sentry's print every frame's local variables. After a failed connect, none shows a password."""

import asyncio
import errno
import socket
from contextlib import ExitStack
from traceback import walk_tb

import pytest

from echomq import EchoMQ
from echomq.errors import EchoMQError
from echomq.helpers.exception_groups import with_causes
from support.deployments.sentinel import SentinelServers
from support.servers import reserved_port

SECRET = "hunter2"
BRIEFLY = "connect_timeout=0.05&call_timeout=0.05"


@pytest.fixture(scope="module")
def addresses():
    with ExitStack() as stack:
        servers = stack.enter_context(SentinelServers(replicas=0, sentinels=1, password="a", sentinel_password="b"))
        silent = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        yield {
            "primary": servers.primary.address,
            "sentinel": servers.sentinels[0].address,
            "silent": f"127.0.0.1:{silent.getsockname()[1]}",
            "closed": f"127.0.0.1:{stack.enter_context(reserved_port())}",
        }


def variables_with_the_secret(error):
    frames = [frame for found in with_causes(error) for frame, _ in walk_tb(found.__traceback__)]
    ours = [frame for frame in frames if frame.f_code.co_filename != __file__]
    assert ours
    return {
        f"{frame.f_code.co_qualname}.{name}"
        for frame in ours
        for name, value in frame.f_locals.items()
        if SECRET in repr(value)
    }


@pytest.mark.parametrize("is_async", [False, True], ids=["blocking", "async"])
@pytest.mark.parametrize(
    ("url", "password"),
    [
        ("valkey://:{secret}@{primary}", None),
        ("valkey://{primary}", SECRET),
        ("valkey://{primary}", lambda: ("ann", SECRET)),
        ("valkey://{silent}?{briefly}", SECRET),
        ("valkey://{silent}?{briefly}&password={secret}", None),
        ("valkeys://:{secret}@{silent}?{briefly}", None),
        ("valkey://:{secret}@{closed}", None),
        ("valkey://:{secret}@{silent},{closed}?{briefly}", None),
        ("valkey+sentinel://{sentinel}/main?sentinel_password={secret}", None),
        ("valkey+sentinel://{sentinel}/main?sentinel_password=b", SECRET),
        ("valkey+sentinel://:{secret}@{silent}/main?{briefly}&sentinel_password={secret}", None),
        ("valkey+sentinel://:{secret}@{closed}/main?sentinel_password={secret}", None),
    ],
)
def test_no_variable_of_a_failed_connect_shows_a_password(addresses, url, password, is_async):
    url = url.format(secret=SECRET, briefly=BRIEFLY, **addresses)
    with EchoMQ(url, password=password, patience=0) as mq:
        job = mq.remote("mail", queue="mail")
        with pytest.raises(EchoMQError) as failure:
            asyncio.run(job.aenqueue()) if is_async else job.enqueue()
        assert variables_with_the_secret(failure.value) == set()


def test_no_variable_shows_the_password_if_sending_it_fails(addresses, monkeypatch):
    def unreachable(*_):
        raise OSError(errno.EHOSTUNREACH, "No route to host")

    monkeypatch.setattr(socket.socket, "send", unreachable)
    with EchoMQ(f"valkey://{addresses['silent']}", password=SECRET, patience=0) as mq:
        with pytest.raises(EchoMQError, match="No route") as failure:
            mq.connection()
        assert variables_with_the_secret(failure.value) == set()


def test_no_repr_shows_the_password_of_a_server_that_replaces_the_apps():
    mq = EchoMQ()
    mq.use_server(f"valkey://:{SECRET}@127.0.0.1")
    assert SECRET not in repr((mq, mq.backend, mq.backend.connections, mq.backend.connections.server))
