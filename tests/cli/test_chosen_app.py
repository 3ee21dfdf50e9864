"""`--app` and `ECHOMQ_APP` give the commands the app's server and prefix."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from echomq import EchoMQ
from echomq.cli import program
from support.cli_fixtures import QueueFixture, RunCli
from support.servers import Server

SOURCE = """
from echomq import EchoMQ
print("imported")
mq = EchoMQ({url!r}, prefix="shop", default_queue="mail", tz="Asia/Tokyo")
nowhere = EchoMQ(home="not-there")

@mq.job(name="shop.charge")
def charge(order_id: int = 0) -> None: ...
"""
APP = "chosen_shop:mq"


@pytest.fixture
def mq(run_cli: RunCli, server: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Any]:
    """An app with one job in a lane. ECHOMQ_URL leads to no server."""
    assert run_cli
    (tmp_path / "chosen_shop.py").write_text(SOURCE.format(url=server.url))
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setenv("ECHOMQ_URL", f"unix://{tmp_path}/none")
    assert run_cli("send", "--app", APP, "charge", "17", "--lane", "acme", "--json").json["queue"] == "shop:mail"
    with sys.modules["chosen_shop"].mq as app:
        yield app
    del sys.modules["chosen_shop"]


def test_all_commands_but_demo_and_module_accept_echomq_app(run_cli: RunCli) -> None:
    assert [name for name in program.COMMANDS if "ECHOMQ_APP" not in run_cli(name, "-h").out] == ["demo", "module"]


def test_app_option_selects_the_apps_server_and_prefix(run_cli: RunCli, mq: Any, shop: QueueFixture) -> None:
    foreign = shop.put()
    del sys.modules["chosen_shop"]  # what the import prints must stay out of the JSON
    assert [each["queue"] for each in run_cli("queues", "--app", APP, "--json").json["queues"]] == ["shop:mail"]
    assert run_cli("health", "mail", "--app", APP).code == 3
    assert run_cli("pause", "mail", "--app", APP).code == 0
    assert mq.queue("mail").info().paused
    assert run_cli("job", foreign, "--app", APP).code == 2
    assert run_cli("jobs", "--remove", "--yes", "--app", APP).lines == ["1 job removed"]
    assert shop.members(shop.keys.pending) == [foreign]


@pytest.mark.usefixtures("mq")
def test_echomq_app_variable_selects_the_app(run_cli: RunCli, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ECHOMQ_APP", APP)
    monkeypatch.delenv("ECHOMQ_URL")
    assert [run_cli("send", *words).code for words in (["charge"], [APP, "charge"], [])] == [0, 0, 2]
    assert len(run_cli("jobs", "mail", "--json").json["jobs"]) == 3
    assert len(run_cli("jobs", "--name", "shop.charge", "--text", "order_id=17", "--json").json["jobs"]) == 1
    assert run_cli("cron", "0 9 * * *", "--json").json["next_runs"][0].endswith("T09:00:00+09:00")
    assert "not the embedded server" in run_cli("server").err


def test_echomq_app_and_echomq_url_with_different_servers_exit_2(
    run_cli: RunCli, mq: Any, server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("ECHOMQ_APP", APP)
    result = run_cli("jobs", "--remove", "--yes")
    assert (result.code, "point to different servers" in result.err, mq.inspect.jobs().count()) == (2, True, 1)
    monkeypatch.setenv("ECHOMQ_URL", server.url)
    assert run_cli("jobs", "--remove", "--yes").lines == ["1 job removed"]


def test_name_filter_is_not_expanded_to_a_qualified_job_name(run_cli: RunCli, mq: Any, server: Server) -> None:
    with EchoMQ(server.url, default_queue="shop:mail") as before_the_rename:
        before_the_rename.job(name="charge")(lambda: None).enqueue()
    remove = ("jobs", "--app", APP, "--name", "charge", "--remove", "--yes")
    assert run_cli(*remove).lines == ["1 job removed"]
    assert [job.name for job in mq.inspect.jobs()] == ["shop.charge"]
    for words in (remove, remove[:-2], ("history", *remove[1:-2])):
        assert "such as shop.charge" in run_cli(*words).err


@pytest.mark.usefixtures("mq")
def test_url_option_overrides_the_apps_server(run_cli: RunCli, start_server: Callable[..., Server]) -> None:
    assert run_cli("queues", "--app", APP, "--url", start_server().url, "--json").json["queues"] == []


@pytest.mark.usefixtures("mq")
@pytest.mark.parametrize(
    ("words", "code", "error"),
    [
        (("queues", "--app", "chosen_shop:qm"), 2, "use chosen_shop:mq"),
        (("queues", "--app", ""), 2, "must be MODULE:OBJECT"),
        (("queues", "--app", APP, "--fence", "x"), 2, "sets its own fence"),
        (("queues", "--app", "chosen_shop:nowhere"), 1, "there is no embedded server in"),
        (("worker", "other:mq", "--app", APP), 2, "name different apps"),
        (("worker",), 2, "APP is missing"),
    ],
)
def test_invalid_or_conflicting_app_options_exit_with_an_error(
    words: tuple[str, ...], code: int, error: str, run_cli: RunCli
) -> None:
    result = run_cli(*words)
    assert (result.code, error in result.err) == (code, True), result.err


def test_command_that_finds_no_server_names_the_app_of_a_django_project(
    run_cli: RunCli, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("ECHOMQ_URL")
    monkeypatch.setenv("ECHOMQ_HOME", str(tmp_path / ".echomq"))
    result = run_cli("queues")
    assert (result.code, "in a Django project, --app echomq.django:mq" in result.err) == (1, True), result.err


def test_job_shows_the_max_attempts_of_the_send_or_else_of_the_app(run_cli, mq, server):
    charge = mq.jobs["shop.charge"]
    plain, limited = charge.enqueue(), charge.options(max_attempts=4).enqueue()

    def shown(job, *where):
        lines = [" ".join(line.split()) for line in run_cli("job", job.id, *where).out.splitlines()]
        in_json = run_cli("job", job.id, *where, "--json").json["max_attempts"]
        return [line.replace(":", "") for line in lines if line.startswith(("attempts", "max attempts"))], in_json

    assert shown(plain, "--app", APP) == (["attempts 0", "max attempts 13"], 13)
    assert shown(plain, "--url", server.url) == (["attempts 0"], None)
    assert shown(limited, "--app", APP) == shown(limited, "--url", server.url) == (["attempts 0", "max attempts 4"], 4)
