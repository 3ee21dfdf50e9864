"""TLS with an authority of our own, on Debian's Redis 7.0: the Valkey wheels are built without TLS."""

from __future__ import annotations

import asyncio
import shutil
import socket
import ssl
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import quote, quote_plus

import pytest

from echomq.protocol.errors import ConnectError, InvalidInputError
from echomq.wire import aconnect, connect
from support.deployments.certificates import Authority
from support.deployments.sentinel import SentinelServers
from support.own_scripts import count
from support.servers import Kind, Server, find_binary, free_port
from support.subprocesses import python

pytestmark = [
    pytest.mark.extra,
    pytest.mark.skipif(find_binary(Kind.REDIS) is None, reason="no Redis here, the one server built with TLS"),
    pytest.mark.skipif(shutil.which("openssl") is None, reason="no openssl here to make certificates"),
]


@dataclass(frozen=True)
class Secured:
    server: Server
    port: int
    folder: Path

    def url(self, **options: str) -> str:
        named = {"ssl_ca_certs": "ca.pem", "ssl_certfile": "client.pem", "ssl_keyfile": "client.key"} | options
        words = [
            f"{name}={self.folder / value if value.endswith(('.pem', '.key')) else value}"
            for name, value in named.items()
            if value
        ]
        return f"rediss://127.0.0.1:{self.port}?{'&'.join(words)}"


@pytest.fixture(scope="module")
def secured(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Secured]:
    folder = tmp_path_factory.mktemp("tls")
    authority = Authority(folder)
    authority.found()
    authority.sign("server", "IP:127.0.0.1")
    authority.sign("client", "DNS:client")
    port = free_port()
    options = ["--tls-port", str(port), "--tls-ca-cert-file", str(folder / "ca.pem")]
    options += ["--tls-cert-file", str(folder / "server.pem"), "--tls-key-file", str(folder / "server.key")]
    with Server(Kind.REDIS, options=options) as server:
        yield Secured(server, port, folder)


def fails(url: str, says: str, context: ssl.SSLContext | None = None, timeout: float = 5) -> None:
    async def opened() -> None:
        await aconnect(url, tls=context, timeout=timeout)

    for attempt in (lambda: connect(url, tls=context, timeout=timeout), lambda: asyncio.run(opened())):
        with pytest.raises(ConnectError) as refusal:
            attempt()
        assert says in str(refusal.value)


async def test_calls_and_subscriptions_work_over_tls(secured: Secured, queue: str) -> None:
    big = "x" * 3_000_000
    async with aconnect(secured.url()) as conn:
        assert await asyncio.gather(*(conn.run(count(queue)) for _ in range(500))) == list(range(1, 501))
        assert await conn.execute("ECHO", big) == big.encode()
    with connect(secured.url()) as blocking:
        identity = blocking.execute("CLIENT", "ID")
        assert blocking.run_many(count(queue) for _ in range(500)) == list(range(501, 1001))
        assert blocking.execute("ECHO", big) == big.encode()
        assert [blocking.run(count(queue)) for _ in range(50)] == list(range(1001, 1051))
        # An idle connection is looked at before it is used; TLS's own records are no reason to reconnect.
        assert blocking.execute("CLIENT", "ID") == identity
        with blocking.subscribe(queue) as subscription:
            blocking.execute("PUBLISH", queue, "x")
            message = subscription.get(timeout=40)
            assert message is not None
            assert message.data == b"x"


def test_certificate_from_an_unknown_ca_is_rejected(secured: Secured) -> None:
    fails(secured.url(ssl_ca_certs=""), "is not trusted")
    fails(secured.url(ssl_ca_certs=""), "?ssl_ca_certs=")
    fails(secured.url(ssl_ca_certs="client.pem"), "is not trusted")


def test_hostname_mismatch_is_rejected_unless_ssl_check_hostname_is_false(secured: Secured) -> None:
    fails(secured.url().replace("127.0.0.1", "localhost"), "is not trusted")
    loose = secured.url(ssl_check_hostname="false").replace("127.0.0.1", "localhost")
    with connect(loose) as conn:
        assert conn.execute("PING") == b"PONG"


def test_verification_can_be_switched_off(secured: Secured) -> None:
    with connect(secured.url(ssl_ca_certs="", ssl_cert_reqs="none")) as conn:
        assert conn.execute("PING") == b"PONG"


def test_connect_fails_without_a_required_client_certificate(secured: Secured) -> None:
    fails(secured.url(ssl_certfile="", ssl_keyfile=""), f"127.0.0.1:{secured.port}")


def test_custom_ssl_context_is_used(secured: Secured) -> None:
    context = ssl.create_default_context(cafile=str(secured.folder / "ca.pem"))
    context.load_cert_chain(secured.folder / "client.pem", secured.folder / "client.key")
    with connect(f"valkeys://127.0.0.1:{secured.port}", tls=context) as conn:
        assert conn.execute("PING") == b"PONG"
    fails(f"valkeys://127.0.0.1:{secured.port}", "is not trusted")


def test_tls_url_for_a_plain_server_raises_with_a_tls_hint(start_server: Callable[..., Server]) -> None:
    plain = start_server(tcp=True)
    fails(plain.tcp_url.replace("valkey://", "valkeys://"), "does the server use TLS?", timeout=2)


def test_silent_server_that_has_answered_with_tls_gets_no_tls_hint(secured):
    works(secured.url())
    secured.server.freeze()
    try:
        fails(secured.url(), "no answer", timeout=0.1)
    finally:
        secured.server.thaw()


def works(url: str) -> None:
    async def awaited() -> object:
        async with aconnect(url, timeout=30) as conn:
            return await conn.execute("PING")

    with connect(url, timeout=30) as conn:
        assert conn.execute("PING") == asyncio.run(awaited()) == b"PONG"


def test_ssl_ca_path_accepts_a_hashed_directory(secured: Secured, tmp_path: Path) -> None:
    shutil.copy(secured.folder / "ca.pem", tmp_path)
    url = secured.url(ssl_ca_certs="", ssl_ca_path=str(tmp_path))
    fails(url, "openssl rehash", timeout=30)
    Authority(tmp_path).openssl("rehash", ".")
    works(url)


@pytest.mark.parametrize("written", [quote, quote_plus, str])
def test_ssl_ca_data_accepts_pem_text(secured: Secured, written: Callable[[str], str]) -> None:
    bundle = "".join((secured.folder / name).read_text() for name in ("client.pem", "ca.pem"))
    works(secured.url(ssl_ca_certs="", ssl_ca_data=written(bundle)))


def test_encrypted_client_key_needs_the_right_ssl_password(secured: Secured) -> None:
    Authority(secured.folder).openssl(
        "pkey", "-in", "client.key", "-out", "shut.key", "-aes128", "-passout", "pass:open"
    )
    works(secured.url(ssl_keyfile="shut.key", ssl_password="open"))
    for password, says in (("", "is encrypted: set ssl_password"), ("hunter2", "is ssl_password right")):
        with pytest.raises(InvalidInputError, match=says) as refusal:
            connect(secured.url(ssl_keyfile="shut.key", ssl_password=password))
        assert "hunter2" not in str(refusal.value)


def test_ssl_strict_false_relaxes_x509_checks_but_still_verifies(secured: Secured) -> None:
    without_key_usage = ("req", "-x509", "-key", "ca.key", "-subj", "/CN=test authority", "-out", "homemade.pem")
    Authority(secured.folder).openssl(*without_key_usage)
    url = secured.url(ssl_ca_certs="homemade.pem")
    fails(url, "add ssl_strict=false", timeout=30)
    fails(f"{url}&ssl_strict=true", "add ssl_strict=false", timeout=30)
    works(f"{url}&ssl_strict=false")
    fails(secured.url(ssl_ca_certs="", ssl_strict="false"), "is not trusted", timeout=30)


def test_sentinels_are_queried_over_tls(secured: Secured, start_sentinels: Callable[..., SentinelServers]) -> None:
    servers = start_sentinels(Kind.REDIS, replicas=0, sentinels=1, tls=secured.folder)
    url = f"{servers.url}?connect_timeout=30&ssl_ca_certs={secured.folder}/ca.pem"
    works(url)
    fails(f"{url}&sentinel_ssl_ca_certs=", f"{servers.sentinels[0].address} is not trusted")
    fails(f"{url}&sentinel_ssl=false", "add sentinel_ssl=true")


def test_primary_announced_by_ip_may_use_a_certificate_for_the_sentinel_host(
    start_sentinels: Callable[..., SentinelServers], tmp_path: Path
) -> None:
    authority = Authority(tmp_path)
    authority.found()
    authority.sign("server", "DNS:localhost")
    servers = start_sentinels(Kind.REDIS, replicas=0, sentinels=1, tls=tmp_path)
    works(f"{servers.url.replace('127.0.0.1', 'localhost')}?connect_timeout=30&ssl_ca_certs={tmp_path}/ca.pem")


def test_plain_url_for_a_tls_port_suggests_the_tls_scheme(secured: Secured, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("echomq.wire.handshake._answered", set())  # an earlier test may have had the port
    fails(f"redis://127.0.0.1:{secured.port}", "if the server requires TLS, begin the URL with valkeys:// or rediss://")
    with socket.create_server(("127.0.0.1", 0)) as silent:  # as some providers' proxies are
        fails(f"redis://127.0.0.1:{silent.getsockname()[1]}", "(no answer); if the server requires TLS", timeout=0.2)


def test_tls_works_when_gevent_patches_after_the_first_connection(secured: Secured, queue: str) -> None:
    program = f"""
from echomq import EchoMQ
hello = EchoMQ({secured.url()!r}, default_queue={queue!r}).job(name="hello")(lambda: None)
hello.enqueue()
import gevent.monkey
gevent.monkey.patch_all()
print(len({{each.get().id for each in gevent.joinall([gevent.spawn(hello.enqueue) for _ in range(8)])}}))
"""
    done = python("-W", "ignore", "-c", program)
    assert done.stdout == "8\n", done.stderr
