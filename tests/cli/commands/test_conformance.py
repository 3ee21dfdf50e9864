"""`echomq conformance`: text and JSON output, errors and signals."""

from __future__ import annotations

import json
import re
import signal
import subprocess
from collections.abc import Callable
from typing import Any

import pytest
import typer

from conformance.breaks import BREAKS, damage
from conformance.limits import lift_limits, patient_cli, unfinished_run
from echomq.cli.commands.conformance import conformance
from echomq.conformance import every
from support.cli_fixtures import RunCli
from support.embedded import IDLE, folder
from support.known_keys import all_keys
from support.servers import Server, wire_6


@pytest.fixture(autouse=True)
def patient_suite(monkeypatch: pytest.MonkeyPatch) -> None:
    lift_limits(monkeypatch)


WIRE = 6 if wire_6() else 4


def echomq(*argv: str, **environment: str) -> subprocess.CompletedProcess[str]:
    return patient_cli("conformance", *argv, **environment)


@pytest.mark.slow
def test_output_has_one_line_per_scenario_and_a_total(server: Server) -> None:
    done = echomq(server.url)
    assert done.returncode == 0, done.stderr
    *lines, total = done.stdout.splitlines()
    assert [line.split()[1] for line in lines] == [each.name for each in every()]
    assert {line.split()[0] for line in lines} <= {"ok", "skip"}
    assert all(each.contract in line for each, line in zip(every(), lines, strict=True))
    found = re.fullmatch(
        rf"(\d+) scenarios on (valkey|redis) [\d.]+, wire {WIRE}: (\d+) ok, 0 failed, (\d+) skipped, in [\d.]+ s",
        total,
    )
    assert found
    assert int(found[1]) == len(lines) == int(found[3]) + int(found[4])


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_run_stopped_by_a_signal_deletes_its_keys(server: Server, number: signal.Signals) -> None:
    argv = unfinished_run(server.url)
    with subprocess.Popen(argv, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True) as running:
        assert running.stdout is not None
        for _ in range(len(every()) // 4):
            running.stdout.readline()
        running.send_signal(number)
        running.stdout.read()
        assert running.wait() == 128 + number
    with server.client() as client:
        assert set(all_keys(client)) == {"{emq}:version"}


def test_json_output_lists_the_scenarios_selected_with_only(run_cli: RunCli) -> None:
    done = run_cli("conformance", "--json", "--only", "stale", "--only", "claim")
    assert done.code == 0, done.err
    read: dict[str, Any] = json.loads(done.out)
    assert {name: read[name] for name in ("wire", "total", "ok", "fail", "skip")} == {
        "wire": WIRE,
        "total": 2,
        "ok": 2,
        "fail": 0,
        "skip": 0,
    }
    assert read["server"].split()[0] in ("valkey", "redis")
    assert read["seconds"] > 0
    assert [scenario["name"] for scenario in read["scenarios"]] == ["claim", "stale"]
    for scenario in read["scenarios"]:
        assert set(scenario) == {"name", "status", "contract", "seen", "ms"}
        assert (scenario["status"], scenario["seen"]) == ("ok", "")


@pytest.mark.parametrize(
    ("argv", "code", "message"),
    [
        (("--only", "clam"), 2, "echomq: no scenario is named 'clam'; nearest: claim"),
        (("--wire", "5"), 2, "echomq: --wire 5: the value must be 4 (scripts), 6 (native commands) or auto"),
        (
            ("unix:///nowhere/s?wire=5",),
            2,
            "echomq: 'unix:///nowhere/s': wire='5': the value must be 4 (scripts), 6 (native",
        ),
        (("ftp://nowhere",), 2, "echomq: "),
        (("unix:///nowhere/s",), 1, "echomq: "),
    ],
)
def test_errors_print_a_message_without_traceback_and_exit_nonzero(
    run_cli: RunCli, argv: tuple[str, ...], code: int, message: str
) -> None:
    done = run_cli("conformance", *argv)
    assert (done.code, done.out) == (code, "")
    assert done.err.startswith(message)
    assert "Traceback" not in done.err


def test_wire_6_needs_the_module_and_auto_does_not(run_cli: RunCli, start_server: Callable[..., Server]) -> None:
    bare = start_server(module=False)
    done = run_cli("conformance", bare.url, "--wire", "6")
    assert (done.code, done.out) == (1, "")
    assert "no native commands, which wire=6 requires" in done.err
    assert "wire=4" in done.err
    done = run_cli("conformance", bare.url, "--wire", "auto", "--only", "claim")
    assert done.code == 0, done.err
    assert ", wire 4: 1 ok" in done.out


def test_failed_scenario_prints_the_observed_result_and_exits_1(
    server: Server, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    damage(monkeypatch, next(each for each in BREAKS if each.rule == "complete asks for the token"))
    for as_json in (False, True):
        with pytest.raises(typer.Exit) as ended:
            conformance(server.url, only=["claim", "metrics"], json=as_json)
        assert ended.value.exit_code == 1
    text, _, rest = capsys.readouterr().out.partition("{")
    first, second, total = text.splitlines()
    assert first.startswith("ok   claim ")
    assert second.startswith("FAIL metrics ")
    assert " Failure: " in second
    assert ": 1 ok, 1 failed, 0 skipped" in total
    read = json.loads("{" + rest)
    assert [scenario["status"] for scenario in read["scenarios"]] == ["ok", "fail"]
    assert re.sub(r"JOB\w{11}", "", read["scenarios"][1]["seen"]) in re.sub(r"JOB\w{11}", "", second)


def test_fence_option_accepts_a_server_with_another_version_key(run_cli: RunCli, server: Server) -> None:
    with server.client() as client:
        client.execute("SET", "{emq}:version", "theirs:1.0.0")
    done = run_cli("conformance", server.url, "--only", "fence")
    assert done.code == 1
    assert "theirs:1.0.0" in done.err
    assert run_cli("conformance", server.url, "--only", "fence", "--fence", "theirs:1.0.0").code == 0


@pytest.mark.slow
def test_embedded_server_is_used_when_no_url_is_given() -> None:
    with folder("c") as home:
        environment = {"ECHOMQ_HOME": str(home), "ECHOMQ_IDLE_SECONDS": IDLE, "ECHOMQ_URL": ""}
        done = echomq("--only", "claim", "--only", "resubscribe", **environment)
        assert done.returncode == 0, done.stderr
        assert "2 scenarios on valkey" in done.stdout
