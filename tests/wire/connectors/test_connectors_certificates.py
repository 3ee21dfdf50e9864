"""Certificates are renewed, expire or are rejected, on Debian's Redis 7.0. See also `test_connectors_tls.py`."""

from __future__ import annotations

import asyncio
import shutil
import time
from contextlib import suppress

import pytest

from echomq import EchoMQ
from echomq.errors import ConnectError, DisconnectedError, EchoMQError, InvalidInputError
from echomq.wire import tls_contexts
from echomq.wire.resp import raw
from support.consumer_scene import until
from support.deployments.certificates import Authority
from support.deployments.nodes import Deployment
from support.servers import Kind, find_binary, wait_until

pytestmark = [
    pytest.mark.extra,
    pytest.mark.skipif(find_binary(Kind.REDIS) is None, reason="no Redis here, the one server built with TLS"),
    pytest.mark.skipif(shutil.which("openssl") is None, reason="no openssl here to make certificates"),
]
MUTUAL = ("--tls-auth-clients", "yes")
READ = raw("EXISTS", "any key")
both_kinds = pytest.mark.parametrize("kind", ["blocking", "awaited"])


@pytest.fixture
def authority(tmp_path):
    authority = Authority(tmp_path)
    authority.found()
    authority.sign("server", "IP:127.0.0.1")
    authority.sign("client", "DNS:client")
    return authority


@pytest.fixture
def servers(authority):
    with Deployment(Kind.REDIS, tls=authority.folder, options=MUTUAL) as servers:
        yield servers


def url_of(servers, client="client"):
    url = f"{servers.url}?connect_timeout=30&call_timeout=30&ssl_ca_certs={servers.tls}/ca.pem"
    return f"{url}&ssl_certfile={servers.tls}/{client}.pem&ssl_keyfile={servers.tls}/{client}.key" if client else url


async def send(mq, kind):
    hello = mq.remote("hello")
    return await (hello.aenqueue() if kind == "awaited" else asyncio.to_thread(hello.enqueue))


async def disconnect(servers, mq, kind):
    """Close the app's connection, and wait until the app has noticed, so that no send's reply is lost."""
    servers.nodes[0].execute("CLIENT", "KILL", "TYPE", "normal")
    with suppress(EchoMQError):
        await (mq.arun(READ) if kind == "awaited" else asyncio.to_thread(mq.run, READ))


async def error_of(url, kind, queue="default"):
    """Return the error of a new app's first send, or "" if there is none."""
    async with EchoMQ(url, default_queue=queue, patience=0) as mq:
        try:
            await send(mq, kind)
        except (ConnectError, DisconnectedError) as error:
            return str(error)
    return ""


@both_kinds
async def test_send_waits_while_only_the_key_has_been_renewed(servers, authority, kind, monkeypatch):
    monkeypatch.setattr(tls_contexts, "_RENEWAL_S", 3_600)
    monkeypatch.setattr(tls_contexts, "_unusable_since", {})
    authority.sign("next", "DNS:client")
    async with EchoMQ(url_of(servers), patience=3_600) as mq:
        await send(mq, kind)
        shutil.copy(servers.tls / "next.key", servers.tls / "client.key")
        reconnecting = asyncio.ensure_future(disconnect(servers, mq, kind))
        await until(lambda: any(tls_contexts._unusable_since.values()), "a failed reconnect")
        sending = asyncio.ensure_future(send(mq, kind))
        shutil.copy(servers.tls / "next.pem", servers.tls / "client.pem")
        assert await (await sending).astate() == "pending"
        await reconnecting


@both_kinds
async def test_emptied_authority_file_is_an_outage_for_a_while_and_then_invalid_input(servers, kind, monkeypatch):
    monkeypatch.setattr(tls_contexts, "_RENEWAL_S", 3_600)
    async with EchoMQ(url_of(servers), patience=0) as mq:
        await send(mq, kind)
        (servers.tls / "ca.pem").write_text("")
        await disconnect(servers, mq, kind)
        with pytest.raises(DisconnectedError, match=r"ssl_ca_certs=.*ca\.pem"):
            await send(mq, kind)
        monkeypatch.setattr(tls_contexts, "_RENEWAL_S", 0)
        with pytest.raises(InvalidInputError, match=r"ssl_ca_certs=.*ca\.pem"):
            await send(mq, kind)


@both_kinds
async def test_file_that_has_never_loaded_fails_at_once(servers, kind):
    async with EchoMQ(url_of(servers, "missing"), patience=3_600) as mq:
        with pytest.raises(InvalidInputError, match=r"ssl_certfile=.*missing\.pem"):
            await send(mq, kind)


@both_kinds
@pytest.mark.parametrize("protocol", ["TLSv1.2", "TLSv1.3"])
async def test_error_for_an_expired_client_certificate_names_it(servers, authority, kind, protocol):
    servers.nodes[0].execute("CONFIG", "SET", "tls-protocols", protocol)
    authority.sign("expired", "DNS:client", days=0)
    # The certificate expires within a second. With TLS 1.3, a reset may overtake the alert, which allows both guesses.
    while "CERTIFICATE_EXPIRED" not in (error := await error_of(url_of(servers, "expired"), kind)):
        assert not error or "ssl_certfile" in error or protocol == "TLSv1.2"
    assert f"rejected this client's certificate, ssl_certfile='{servers.tls}/expired.pem'" in error
    assert "maxclients" not in error


@both_kinds
@pytest.mark.parametrize("protocol", ["TLSv1.2", "TLSv1.3"])
async def test_error_for_a_missing_client_certificate_names_the_option(servers, kind, protocol):
    servers.nodes[0].execute("CONFIG", "SET", "tls-protocols", protocol)
    while "ALERT" not in (error := await error_of(url_of(servers, client=""), kind)):  # a reset may overtake the alert
        assert "ssl_certfile" in error or (error and protocol == "TLSv1.2")
    assert "ssl_certfile" in error


@both_kinds
async def test_error_for_a_certificate_from_another_authority_of_the_same_name_says_rejected(servers, tmp_path, kind):
    (other := Authority(tmp_path / "other")).folder.mkdir()
    other.found()
    other.openssl("req", *other.key("client"), "-out", "client.csr", "-subj", "/CN=client")
    signer = "-CA", "ca.pem", "-CAkey", "ca.key", "-CAcreateserial"  # without the identifier of the authority's key
    other.openssl("x509", "-req", "-in", "client.csr", *signer, "-out", "client.pem")
    while "ALERT" not in (error := await error_of(url_of(servers, "other/client"), kind)):
        assert "ssl_certfile" in error
    assert ("server rejected" in error, "maxclients" in error) == (True, False)


async def test_error_for_a_client_certificate_that_a_sentinel_rejects_names_it(start_sentinels, authority):
    servers = start_sentinels(Kind.REDIS, replicas=0, sentinels=1, tls=authority.folder)
    authority.openssl("req", "-x509", *authority.key("foreign"), "-out", "foreign.pem", "-subj", "/CN=foreign")
    assert f"ssl_certfile='{servers.tls}/foreign.pem'" in await error_of(url_of(servers, "foreign"), "blocking")


@both_kinds
@pytest.mark.parametrize(("name", "days", "blames_address"), [("127.0.0.1", 0, False), ("127.0.0.2", 2, True)])
async def test_error_for_the_certificate_of_a_node_blames_its_address_only_if_the_name_is_wrong(
    start_cluster, authority, kind, name, days, blames_address
):
    cluster = start_cluster(Kind.REDIS, tls=authority.folder)
    node = next(node for node in cluster.nodes[1:] if node is not cluster.primary_of("emq"))
    authority.sign("bad", f"IP:{name}", days=days)
    node.execute("CONFIG", "SET", "tls-cert-file", f"{cluster.tls}/bad.pem", "tls-key-file", f"{cluster.tls}/bad.key")
    signed_at = time.time()
    wait_until(lambda: days or time.time() > signed_at + 1, what="the certificate has expired")
    error = await error_of(url_of(cluster), kind, cluster.queue_on(node))
    assert f"{node.address} is not trusted" in error
    assert ("cluster-announce-ip" in error) == blames_address
