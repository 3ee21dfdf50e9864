"""`echomq conformance` on a cluster node, as a restricted user, on a full server and on one that dies."""

from __future__ import annotations

import json
import signal
import subprocess
from collections.abc import Callable
from typing import Any

import pytest

from conformance.limits import patient_cli, unfinished_run
from echomq.conformance import every
from echomq.wire.server_warnings import acl_advice
from echomq.wire.url import parse_url
from support.known_keys import all_keys
from support.raw import RawClient
from support.servers import Kind, Server, chosen, free_port, wait_until

StartServer = Callable[..., Server]


def statuses(done: subprocess.CompletedProcess[str]) -> dict[str, str]:
    """Parse each scenario's status from the output."""
    *lines, _ = done.stdout.splitlines()
    return {line.split()[1]: line.split()[0] for line in lines}


def failures(done: subprocess.CompletedProcess[str]) -> list[str]:
    return [line for line in done.stdout.splitlines() if line.startswith("FAIL")]


def clustered(start_server: StartServer, **options: Any) -> Server:
    """A server in cluster mode that serves every slot."""
    # The cluster bus needs its own port. The default, 10,000 higher, may be out of range.
    words = ["--cluster-enabled", "yes", "--cluster-port", str(free_port())]
    server = start_server(tcp=True, options=words, **options)
    with server.client() as client:
        client.execute("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
        wait_until(lambda: b"cluster_state:ok" in client.execute("CLUSTER", "INFO"), what="the cluster is whole")
    return server


def left(client: RawClient) -> set[str]:
    return set(all_keys(client))


@pytest.mark.slow
@pytest.mark.parametrize("wire", ["4", "6"])
def test_suite_passes_on_a_cluster_node_and_leaves_no_keys(start_server: StartServer, wire: str) -> None:
    server = clustered(start_server, module=True)
    done = patient_cli("conformance", f"valkey://127.0.0.1:{server.port}?connect_timeout=30", "--wire", wire)
    assert (done.returncode, failures(done)) == (0, []), done.stderr
    assert list(statuses(done)) == [each.name for each in every()]
    assert statuses(done)["own_keys"] == "ok"
    with server.client() as client:
        assert left(client) == {"{emq}:version"}


def limited(server: Server, *words: str) -> str:
    with server.client() as client:
        client.execute("ACL", "SETUSER", "mail", *words, "on", "nopass")
    return f"unix://mail:any@{server.socket_path}"


@pytest.mark.slow
@pytest.mark.parametrize("wire", ["4", "auto"])
def test_suite_passes_with_the_advised_acl_permissions(start_server: StartServer, wire: str) -> None:
    server = start_server(module=True)
    advised = acl_advice(parse_url("valkey://mail@h")).removeprefix(": ").split()
    done = patient_cli("conformance", limited(server, *advised[3:]), "--wire", wire)
    assert (done.returncode, failures(done)) == (0, []), done.stderr
    lacks = set[str]() if chosen().expires_hash_fields else {"native_lock_field", "native_lock_refuses"}
    lacks.add("resubscribe")  # which kills a connection
    skipped = {name for name, status in statuses(done).items() if status == "skip"}
    assert skipped == lacks | ({"wires_agree"} if chosen() is Kind.REDIS else set())
    with server.client() as client:
        assert left(client) == {"{emq}:version"}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rights", "named"),
    [
        (("~emq:{mail}:*", "~{emq}:*", "&*", "+@all"), "NOPERM"),
        (("~*", "&*", "+@all", "-time"), "script"),
        (("~*", "&*", "+@all", "-unlink"), "'unlink'"),
    ],
)
def test_missing_acl_permission_is_reported_before_any_scenario_runs(
    start_server: StartServer, rights: tuple[str, ...], named: str
) -> None:
    server = start_server()
    done = patient_cli("conformance", limited(server, *rights))
    assert (done.returncode, done.stdout) == (1, ""), done.stderr
    message = done.stderr.splitlines()[-1]
    assert message.startswith("echomq: this user lacks a permission that the conformance suite needs: ")
    assert "ACL SETUSER mail ~emq:* ~{emq}:* &emq:* +@read +@write" in message
    assert named in message
    with server.client() as client:
        assert left(client) == {"{emq}:version"}


@pytest.mark.slow
@pytest.mark.parametrize("as_json", [False, True])
def test_full_server_exits_1_without_running_scenarios(start_server: StartServer, as_json: bool) -> None:
    server = start_server()
    with server.client() as client:
        client.execute("SET", "{emq}:version", "echomq:4.0.0")
        client.execute("CONFIG", "SET", "maxmemory", "1")
    done = patient_cli("conformance", server.url, *(["--json"] if as_json else []))
    assert done.returncode == 1
    message = done.stderr.splitlines()[-1]
    assert message.startswith(
        "echomq: this server is full and accepts no new jobs, so it cannot be checked: free some memory"
    )
    if as_json:
        assert message == f"echomq: {json.loads(done.stdout)['error']}"
    else:
        assert done.stdout == ""
    with server.client() as client:
        assert left(client) == {"{emq}:version"}


def midway(client: RawClient) -> bool:
    """Return whether a run is past its tenth scenario, judging by the names of its queues."""
    later = tuple(f"-{each.name}}}" for each in every()[10:])
    return any(name in key for key in left(client) for name in later)


@pytest.mark.slow
@pytest.mark.parametrize("as_json", [False, True])
def test_partial_results_are_printed_when_the_server_dies(start_server: StartServer, as_json: bool) -> None:
    server = start_server()
    words = unfinished_run(server.url, *(["--json"] if as_json else []))
    pipe = subprocess.PIPE
    with server.client() as client, subprocess.Popen(words, stdout=pipe, stderr=pipe, text=True) as running:
        wait_until(lambda: midway(client), what="a run on its way")
        server.kill9()
        out, err = running.communicate()
    assert running.returncode == 1
    message = err.splitlines()[-1]
    assert message.startswith("echomq: ")
    assert server.socket_path in message
    if as_json:
        read = json.loads(out)
        assert message == f"echomq: {read['error']}"
        names = [each["name"] for each in read["scenarios"]]
        assert read["total"] == read["ok"] + read["fail"] + read["skip"] == len(names)
    else:
        *lines, total = out.splitlines()
        names = [line.split()[1] for line in lines]
        assert total.startswith(f"{len(names)} scenarios on ")
    assert len(names) >= 10
    assert names == [each.name for each in every()][: len(names)]
    assert len(names) < len(every())


@pytest.mark.slow
def test_run_exits_1_when_the_server_freezes(start_server: StartServer) -> None:
    server = start_server()
    short_timeout = "from echomq.conformance import server_under_test; server_under_test.CALL_TIMEOUT_S = 2.0"
    words = unfinished_run(server.url, "--json", prelude=short_timeout)
    with server.client() as client, subprocess.Popen(words, stdout=subprocess.PIPE, text=True) as running:
        wait_until(lambda: midway(client), what="a run on its way")
        server.freeze()
        try:
            out, _ = running.communicate()
        finally:
            server.thaw()
            if running.poll() is None:
                running.send_signal(signal.SIGKILL)
    assert running.returncode == 1
    assert json.loads(out)["error"]
    with server.client() as client:
        for key in left(client):
            client.execute("DEL", key)
