"""Greeting, password, fence, scripts and warnings, with both connectors against real servers."""

from __future__ import annotations

import asyncio
import logging
import re
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from echomq.identity.errors import InvalidInputError
from echomq.protocol.errors import ConnectError, FenceError, ServerError
from echomq.protocol.scripts import registered
from echomq.wire import aconnect, connect, server_warnings
from echomq.wire.connector_options import ConnectorOptions
from echomq.wire.handshake import handshake
from echomq.wire.url import Target
from support.own_scripts import COUNT, count
from support.servers import Server, free_port, wait_until

StartServer = Callable[..., Server]

SYNCS = ["--appendfsync", "everysec"]


def by_both(url: str, error: type[Exception], says: str, **options: float) -> None:
    """Check that both connectors fail to connect in the same way."""

    async def opened() -> None:
        await aconnect(url, **options)  # type: ignore[arg-type]

    for attempt in (lambda: connect(url, **options), lambda: asyncio.run(opened())):  # type: ignore[arg-type]
        with pytest.raises(error) as refusal:
            attempt()
        assert says in str(refusal.value)
        assert "hunter2" not in str(refusal.value)


def with_user(server: Server, *rules: str) -> str:
    with server.client() as client:
        client.execute("ACL", "SETUSER", "ann", "reset", "on", ">hunter2", *rules)
    return f"unix://ann:hunter2@{server.socket_path}"


@pytest.fixture(autouse=True)
def unchecked(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each test sees the warnings of a process that has not connected yet."""
    monkeypatch.setattr(server_warnings, "_checked", set())


# The greeting


def test_connection_sets_its_client_name_and_uses_resp3(server: Server) -> None:
    with connect(server.url, name="worker-7") as conn:
        info = conn.execute("CLIENT", "INFO")
        assert isinstance(info, bytes)
        assert b"name=echomq:worker-7" in info
        assert b"resp=3" in info


def test_connect_error_names_the_unreachable_address(tmp_path: object) -> None:
    by_both("unix:///tmp/no-such-emq.sock", ConnectError, "/tmp/no-such-emq.sock")
    by_both("valkey://127.0.0.1:1", ConnectError, "127.0.0.1:1")


def test_connect_succeeds_only_with_the_correct_password(start_server: StartServer) -> None:
    server = start_server()
    with server.client() as client:
        client.execute("CONFIG", "SET", "requirepass", "hunter2")
    try:
        by_both(server.url, ConnectError, "requires a password")
        by_both(f"unix://:wrong@{server.socket_path}", ConnectError, "password for user 'default' is wrong")
        by_both(f"unix://hunter2@{server.socket_path}", ConnectError, "write a colon first: :password@host")
        for url in (f"unix://:hunter2@{server.socket_path}", f"redis+socket://{server.socket_path}?password=hunter2"):
            with connect(url) as conn:
                assert conn.execute("PING") == b"PONG"
    finally:
        with server.client() as client:
            client.execute("AUTH", "hunter2")
            client.execute("CONFIG", "SET", "requirepass", "")


def test_acl_user_in_the_url_is_authenticated(start_server: StartServer) -> None:
    url = with_user(start_server(), "~*", "&*", "+@all")
    with connect(url) as conn:
        assert conn.execute("ACL", "WHOAMI") == b"ann"


def test_server_without_hello_is_rejected_with_the_required_versions(start_server: StartServer) -> None:
    server = start_server(options=["--rename-command", "HELLO", ""])
    by_both(server.url, ConnectError, "needs Valkey 7.2 or newer, or Redis 7.0 or newer")


def test_old_server_is_rejected_with_its_version_before_any_write() -> None:
    six, five = (handshake(Target(path="/s"), name="n", fence="f") for _ in range(2))
    next(six)
    with pytest.raises(ConnectError, match=r"Redis 6\.2\.14.*7\.0"):
        six.send([{b"version": b"6.2.14"}])
    next(five)
    five.send([ServerError("", reply="ERR unknown command `HELLO`")])
    with pytest.raises(ConnectError, match=r"Redis 5\.0\.7.*7\.0"):
        five.send([b"redis_version:5.0.7\r\n"])


@pytest.mark.leaves_unsound("a cluster that is down cannot be read")
def test_cluster_with_missing_slots_is_rejected_before_any_write(start_server: StartServer) -> None:
    server = start_server(tcp=True, options=["--cluster-enabled", "yes", "--cluster-port", str(free_port())])
    by_both(server.url, ConnectError, "serves only 0 of 16384 slots")
    with server.client() as client:
        client.execute("CLUSTER", "ADDSLOTSRANGE", 5, 5, 9000, 9999)  # with the slot of the fence
        by_both(server.url, ConnectError, "serves only 1001 of 16384 slots")
        assert client.execute("DBSIZE") == 0


def test_connect_error_mentions_maxclients_when_the_limit_is_reached(start_server: StartServer) -> None:
    server = start_server()
    with server.client() as client:
        client.execute("CONFIG", "SET", "maxclients", "1")
        by_both(server.url, ConnectError, "maxclients")
        client.execute("CONFIG", "SET", "maxclients", "100")  # for the check after the test


def test_tls_is_not_suggested_for_a_server_that_answered_in_plain_text_before(start_server: StartServer) -> None:
    server = start_server(tcp=True)
    connect(server.tcp_url, timeout=50).close()
    server.freeze()
    with pytest.raises(ConnectError, match=r"\(no answer\)$"):
        connect(server.tcp_url, timeout=0.1)


def test_db_option_selects_the_database_and_rejects_an_invalid_one(server: Server) -> None:
    with connect(f"{server.url}?db=5") as conn:
        info = conn.execute("CLIENT", "INFO")
        assert isinstance(info, bytes)
        assert b" db=5 " in info
    by_both(f"{server.url}?db=99", ConnectError, "refused to select database 99")


# The fence


def test_first_connect_sets_the_version_fence_and_later_ones_keep_it(server: Server) -> None:
    for _ in range(2):
        with connect(server.url) as conn:
            assert conn.execute("GET", "{emq}:version") == b"echomq:4.0.0"


def test_fence_mismatch_raises_fence_error_with_both_versions(server: Server) -> None:
    with server.client() as client:
        client.execute("SET", "{emq}:version", "echomq:2.9")
    with pytest.raises(FenceError) as refusal:
        connect(server.url)
    assert (refusal.value.ours, refusal.value.theirs) == ("echomq:4.0.0", "echomq:2.9")
    by_both(server.url, FenceError, "'echomq:2.9'")
    with connect(server.url, fence="echomq:2.9") as conn:
        assert conn.execute("PING") == b"PONG"


@pytest.mark.leaves_unsound("the fence is of another type on purpose")
def test_fence_key_of_the_wrong_type_raises_connect_error(start_server: StartServer) -> None:
    server = start_server()
    with server.client() as client:
        client.execute("RPUSH", "{emq}:version", "echomq:4.0.0")
    by_both(server.url, ConnectError, "WRONGTYPE")


def test_connect_writes_nothing_on_a_fence_mismatch(server: Server) -> None:
    with server.client() as client:
        client.execute("SET", "{emq}:version", "other")
        with pytest.raises(FenceError):
            connect(server.url)
        assert client.execute("KEYS", "*") == [b"{emq}:version"]
        assert client.execute("INFO", "memory").count(b"number_of_cached_scripts:0") == 1


# Scripts


def loaded_scripts(conn) -> set[str]:
    found = conn.execute("SCRIPT", "EXISTS", *(script.sha for script in registered()))
    return {script.name for script, exists in zip(registered(), found, strict=True) if exists}


def test_only_the_scripts_that_are_called_are_loaded(server: Server, queue: str) -> None:
    with connect(server.url, lease_node=False) as conn:
        assert loaded_scripts(conn) == set()
        conn.admit(queue, conn.mint(), b"")
        assert loaded_scripts(conn) - {"queue_index_add"} == {"enqueue"}  # the first enqueue also indexes the queue


@pytest.mark.parametrize("rule", ["-script", "-script|load"])
def test_user_who_may_not_load_scripts_sends_their_source(start_server: StartServer, rule: str) -> None:
    server = start_server()
    with connect(with_user(server, "~*", "+@all", rule)) as conn, server.client() as client:
        assert conn.run_many([count("q") for _ in range(50)]) == list(range(1, 51))
        assert client.calls()["eval"] == 1


def test_user_who_may_neither_load_nor_send_scripts_gets_the_server_s_refusal(start_server: StartServer) -> None:
    url = with_user(start_server(), "~*", "+@all", "-script", "-eval")
    with connect(url, lease_node=False) as conn, pytest.raises(ServerError, match=r"NOPERM.*'eval'"):
        conn.run(count("q"))


def test_unloaded_script_is_loaded_by_its_first_call(server: Server, queue: str) -> None:
    with connect(server.url) as conn:
        assert conn.execute("SCRIPT", "EXISTS", COUNT.sha) == [0]
        assert conn.run(count(queue)) == 1
        assert conn.execute("SCRIPT", "EXISTS", COUNT.sha) == [1]


# Warnings


def warnings(server: Server, caplog: pytest.LogCaptureFixture, url: str = "") -> list[str]:
    caplog.clear()
    with caplog.at_level(logging.WARNING, "echomq"), connect(url or server.url, lease_node=False):
        return [record.message for record in caplog.records]


def test_server_without_persistence_logs_one_warning(
    start_server: StartServer, caplog: pytest.LogCaptureFixture
) -> None:
    server = start_server()
    [warning] = warnings(server, caplog)
    assert "CONFIG SET appendonly yes" in warning
    assert server.socket_path in warning
    assert warnings(server, caplog) == []


def test_warning_does_not_suggest_config_set_when_config_is_disabled(
    start_server: StartServer, caplog: pytest.LogCaptureFixture
) -> None:
    [warning] = warnings(start_server(options=["--rename-command", "CONFIG", ""]), caplog)
    assert "set appendonly yes in your provider's settings" in warning
    assert "CONFIG" not in warning
    assert "on the running server and then" in warning
    assert "or it will start empty" in warning
    assert "add a replica" in warning
    assert "getLogger('echomq.durability')" in warning
    assert caplog.records[-1].name == "echomq.durability"


def test_advised_acl_matches_the_docs_and_denies_destructive_commands(start_server: StartServer) -> None:
    rules = server_warnings.acl_advice(Target(user="name")).removeprefix(": ")
    assert f"\n{rules}\n" in (Path(__file__).parents[2] / "docs" / "servers.md").read_text()
    with start_server().client() as client:
        client.execute(*rules.split())
        for command in ("FLUSHALL", "FLUSHDB", "SWAPDB 0 1", "KEYS *", "FUNCTION FLUSH", "CLIENT PAUSE 1"):
            assert b"no permissions" in client.execute("ACL", "DRYRUN", "name", *command.split())


def test_acl_advice_for_the_default_user_creates_a_separate_user(start_server: StartServer) -> None:
    server = start_server()
    with server.client() as client:
        client.execute("ACL", "SETUSER", "default", "resetkeys")
        with pytest.raises(ConnectError, match="a separate user for EchoMQ") as refusal:
            connect(server.url)
        client.execute(*str(refusal.value).rpartition(": ")[2].split())
        client.execute("ACL", "SETUSER", "default", "allkeys")
    with connect(f"unix://echomq:PASSWORD@{server.socket_path}") as conn:
        assert conn.execute("PING") == b"PONG"


def test_durable_server_logs_no_warning(start_server: StartServer, caplog: pytest.LogCaptureFixture) -> None:
    assert warnings(start_server(aof=True, options=SYNCS), caplog) == []


def test_one_warning_lists_all_durability_risks_and_its_advice_fixes_them(
    start_server: StartServer, caplog: pytest.LogCaptureFixture
) -> None:
    server = start_server(
        options=["--save", "900 1", "--no-appendfsync-on-rewrite", "yes", "--maxmemory-policy", "volatile-lru"]
    )
    [warning] = warnings(server, caplog)
    assert "snapshot" in warning
    assert "CONFIG REWRITE" in warning
    assert "or it will start empty" in warning
    advised = re.findall(r"CONFIG SET \S+ \w+", warning)
    assert len(advised) == 4
    with server.client() as client:
        for command in advised:
            client.execute(*command.split())
    server_warnings._checked.clear()
    assert warnings(server, caplog) == []


def test_eviction_policy_logs_a_warning(start_server: StartServer, caplog: pytest.LogCaptureFixture) -> None:
    server = start_server(aof=True, options=["--maxmemory-policy", "allkeys-lru"])
    [warning] = warnings(server, caplog)
    assert "CONFIG SET maxmemory-policy noeviction" in warning


def test_connecting_to_a_replica_warns_if_it_has_the_fence_key_and_fails_otherwise(
    start_server: StartServer, caplog: pytest.LogCaptureFixture
) -> None:
    primary = start_server(tcp=True, options=["--repl-diskless-sync-delay", "0"])
    replica = start_server(aof=True, options=[*SYNCS, "--replicaof", "127.0.0.1", str(primary.port)])
    with replica.client() as client:
        wait_until(lambda: b"master_link_status:up" in client.execute("INFO", "replication"), what="a connection")
    by_both(replica.url, ConnectError, "connect to its primary")
    with connect(primary.url), replica.client() as client:
        wait_until(lambda: client.execute("GET", "{emq}:version"), what="the fence on the replica")
    server_warnings._checked.clear()
    [warning] = warnings(replica, caplog)
    assert "connect to its primary" in warning


def test_eviction_warning_is_logged_even_when_config_is_denied(
    start_server: StartServer, caplog: pytest.LogCaptureFixture
) -> None:
    server = start_server(options=["--maxmemory-policy", "allkeys-lru"])
    url = with_user(server, "~*", "&*", "+@all", "-config")
    [warning] = warnings(server, caplog, url)
    assert "noeviction" in warning


@pytest.mark.parametrize("granted", ["~{emq}:* +@all", "~* &* +@all -time"], ids=["keys", "time"])
def test_missing_permissions_warning_gives_a_working_acl_command(
    start_server: StartServer, caplog: pytest.LogCaptureFixture, granted: str
) -> None:
    server = start_server(aof=True, options=SYNCS)
    url = with_user(server, *granted.split())
    [warning] = warnings(server, caplog, url)
    rules = warning.partition("ACL SETUSER ann ")[2].split()
    with server.client() as client:
        client.execute("ACL", "SETUSER", "ann", "reset", "on", ">hunter2", *rules)
    server_warnings._checked.clear()
    assert warnings(server, caplog, url) == []
    with connect(url) as conn, conn.subscribe("emq:{q}:events"):
        assert conn.run(count("q")) == 1
        assert conn.execute("BLPOP", "emq:{q}:wake", (0.01).__repr__(), timeout=None) is None
        # Every registered script may run what it runs.
        assert conn.execute("SCRIPT", "FLUSH") == b"OK"
        assert conn.run(count("q")) == 2


def test_denied_fence_key_error_gives_the_acl_command(start_server: StartServer) -> None:
    url = with_user(start_server(), "~emq:*", "+@all")
    by_both(url, ConnectError, "ACL SETUSER ann ~emq:* ~{emq}:*")


# A server that is not ready


def test_connect_waits_for_a_loading_server(start_server: StartServer) -> None:
    slowly = ["--key-load-delay", "50000", "--loading-process-events-interval-bytes", "1024", "--rdbcompression", "no"]
    server = start_server(options=slowly)  # half a minute, unless the test ends the delay
    with server.client() as client:
        client.execute_all(("SET", f"emq:{{q}}:de:{i}", "x" * 1_024) for i in range(600))
        client.execute("SAVE")
    server.kill9()
    with ThreadPoolExecutor() as threads:
        starting = threads.submit(server.start)
        wait_until(lambda: loading(server), what="the server loads")
        by_both(server.url, ConnectError, "LOADING", timeout=0.1, connect_timeout=30)
        with server.client() as client:
            connecting = threads.submit(connect, server.url, timeout=30, name="patient")
            wait_until(lambda: b"echomq:patient" in client.execute("CLIENT", "LIST"), what="its greeting")
            for _ in range(3):  # each takes a turn of the server's loop, as a step of the handshake does
                assert loading(server)
            assert not connecting.done()
            client.execute("CONFIG", "SET", "key-load-delay", 0)
        with connecting.result() as conn:
            assert conn.execute("DBSIZE") == 602, "the keys, the fence and the node"
        starting.result()


def loading(server: Server) -> bool:
    try:
        with server.client() as client:
            return b"loading:1" in client.execute("INFO", "persistence")
    except OSError:
        return False


def test_connect_times_out_on_a_frozen_server(start_server: StartServer) -> None:
    server = start_server()
    server.freeze()
    by_both(server.url, ConnectError, "timed out after 0.1 s (no answer)", timeout=0.1)


# Options


@pytest.mark.parametrize(
    "options",
    [
        {"fence": ""},
        {"max_pending": 0},
        {"max_pending": True},
        {"timeout": 0},
        {"timeout": None},
        {"call_timeout": -1},
        {"call_timeout": float("inf")},
        {"name": "two words"},
        {"name": ""},
        {"name": "é"},
    ],
)
def test_connector_options_reject_invalid_values(options: dict[str, object]) -> None:
    with pytest.raises(InvalidInputError, match=f"^{next(iter(options))} must .*, not "):
        ConnectorOptions(**options)  # type: ignore[arg-type]
