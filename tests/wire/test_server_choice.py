"""Without a URL: which folder is used, what is said about it, and how it is turned off."""

from __future__ import annotations

import asyncio
import logging
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from echomq import EchoMQ, InvalidInputError, Worker, connect
from echomq.cli.shared import connected
from echomq.errors import EmbeddedServerError
from echomq.wire import server_choice
from echomq.wire.embedded import find_home
from support import embedded
from support.privileges import UNSHARE_PIDS
from support.subprocesses import SOURCE


@pytest.fixture(autouse=True)
def shop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    for name in ("ECHOMQ_HOME", "ECHOMQ_URL", "ECHOMQ_EMBEDDED", "REDIS_URL", "VALKEY_URL"):
        monkeypatch.delenv(name, raising=False)
    (tmp_path / "shop").mkdir()
    monkeypatch.chdir(tmp_path / "shop")
    return tmp_path / "shop"


def worker_of(mq: EchoMQ) -> Worker:
    mq.job(name="hello")(lambda: None)
    return Worker(mq)


def choose(**options: Any) -> None:
    EchoMQ(**options).backend.connections.server.source()


@pytest.mark.parametrize(
    ("variable", "options"),
    [("REDIS_URL", {}), ("VALKEY_URL", {}), ("ECHOMQ_URL", {"home": ".echomq"})],
)
def test_embedded_server_notice_names_the_folder_and_ignored_url_variable_once(
    shop, monkeypatch, caplog, variable, options
) -> None:
    monkeypatch.setenv(variable, f"unix://{shop}/secret")
    choose(**options)
    choose(**options)
    (said,) = caplog.messages
    assert f"{shop}/.echomq; {variable} is set" in said
    assert "secret" not in said


def test_url_that_is_set_after_the_app_was_created_is_refused(shop, monkeypatch) -> None:
    late, in_use, chosen = EchoMQ(), EchoMQ(), EchoMQ(embedded=True)
    in_use.backend.connections.server.source()
    monkeypatch.setenv("ECHOMQ_URL", f"unix://{shop}/socket")
    for use in (late.connection, lambda: asyncio.run(late.aconnection()), worker_of(late).run):
        with pytest.raises(InvalidInputError, match=r"ECHOMQ_URL was set after EchoMQ\(\).*load_dotenv"):
            use()
    for mq in (in_use, chosen):
        assert mq.backend.connections.server.source().home == shop / ".echomq"
    assert not list(shop.iterdir())


def test_durable_beside_a_url_variable_is_refused_only_if_it_is_true(shop, monkeypatch) -> None:
    monkeypatch.setenv("ECHOMQ_URL", f"unix://{shop}/socket")
    with pytest.raises(InvalidInputError, match="ECHOMQ_URL is set, but durable=True"):
        choose(durable=True)
    choose(durable=True, embedded=True)
    for durable in (False, None):
        assert repr(EchoMQ(durable=durable).backend.connections.server) == f"{shop}/socket"


@pytest.fixture
def deployed(monkeypatch) -> None:
    """Like a process on Kubernetes, without a terminal."""
    for name in server_choice._DEVELOPMENT:
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "127.0.0.1")
    monkeypatch.setattr(os, "isatty", lambda _: False)


@pytest.mark.parametrize(
    ("variable", "platform"),
    [("KUBERNETES_SERVICE_HOST", "Kubernetes"), ("DYNO", "Heroku"), ("CLOUD_RUN_JOB", "Google Cloud Run")],
)
def test_deployed_process_creates_no_server(shop, deployed, monkeypatch, variable, platform) -> None:
    monkeypatch.delenv("KUBERNETES_SERVICE_HOST")
    monkeypatch.setenv(variable, "1")
    worker = worker_of(EchoMQ())
    for use in (EchoMQ(durable=False).connection, connect, worker.run, connected(None, creates=True).__enter__):
        with pytest.raises(InvalidInputError, match=f"on {platform} .*ECHOMQ_URL.*ECHOMQ_EMBEDDED=1"):
            use()
    assert not list(shop.iterdir())


@pytest.mark.parametrize("value", ["false", "False", "0"])
def test_deployed_process_that_denies_being_in_ci_creates_no_server(deployed, monkeypatch, value) -> None:
    monkeypatch.setenv("CI", value)
    with pytest.raises(InvalidInputError, match="on Kubernetes"):
        choose()


@pytest.mark.parametrize("options", [{"home": "data"}, {"durable": True}, {"embedded": True}], ids=str)
def test_deployed_process_may_ask_for_the_embedded_server(deployed, options) -> None:
    assert EchoMQ(**options).backend.connections.server.source().is_missing


@pytest.mark.parametrize("variable", ["ECHOMQ_EMBEDDED", "ECHOMQ_HOME", "CI", "PYTEST_VERSION", "JPY_PARENT_PID"])
def test_first_job_in_a_pod_needs_no_set_up_in_a_test_or_notebook(deployed, monkeypatch, variable) -> None:
    monkeypatch.setenv(variable, "1")
    assert EchoMQ().backend.connections.server.source().is_missing


@pytest.mark.parametrize("terminal", [0, 1, 2])
def test_first_job_in_a_pod_needs_no_set_up_in_a_terminal(deployed, monkeypatch, terminal) -> None:
    monkeypatch.setattr(os, "isatty", lambda fd: fd == terminal)
    assert EchoMQ().backend.connections.server.source().is_missing


def test_deployed_process_uses_a_folder_that_exists(shop, deployed) -> None:
    (shop / ".echomq").mkdir()
    assert EchoMQ().backend.connections.server.source().home == shop / ".echomq"


@pytest.mark.slow
@pytest.mark.privileged("PID namespaces")
@pytest.mark.parametrize(
    ("command", "is_refused"),
    [
        ('exec "$0" choose.py', True),
        ('"$0" choose.py; exit', True),
        ('setsid -w "$0" choose.py; exit', False),
        ('exec "$0" terminal.py', False),
        ('CI=true "$0" choose.py', False),
    ],
    ids=["process 1", "its child", "docker exec", "nohup in a terminal", "CI"],
)
def test_main_command_of_a_container_without_a_terminal_is_deployed(shop, command, is_refused) -> None:
    (shop / "choose.py").write_text("from echomq import EchoMQ; EchoMQ().backend.connections.server.source()")
    (shop / "terminal.py").write_text("import os; os.open(os.ttyname(os.openpty()[1]), os.O_RDWR); import choose")
    words = [*UNSHARE_PIDS, "setsid", "sh", "-c", command, sys.executable]
    env = {"PATH": os.environ["PATH"], "PYTHONPATH": SOURCE}
    done = subprocess.run(words, env=env, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    assert (done.returncode, "in a container no other container" in done.stderr) == (is_refused, is_refused), done


def test_explicitly_chosen_embedded_server_logs_no_notice(caplog) -> None:
    choose(embedded=True)
    choose(home="data")
    assert not caplog.messages


def test_embedded_server_notice_goes_to_stderr_when_the_logger_is_disabled(shop, monkeypatch, capsys) -> None:
    monkeypatch.setattr(logging.getLogger("echomq"), "disabled", True)
    choose()
    assert str(shop) in capsys.readouterr().err


@pytest.mark.parametrize("value", ["0", "false", "maybe"])
def test_embedded_server_can_be_disabled_by_option_or_environment(shop, monkeypatch, value) -> None:
    with pytest.raises(InvalidInputError, match=r"embedded=False.*ECHOMQ_URL"):
        EchoMQ(embedded=False).connection()
    monkeypatch.setenv("ECHOMQ_EMBEDDED", value)
    worker = worker_of(EchoMQ())
    for use in (EchoMQ(durable=True).connection, connect, worker.run, connected(None, creates=True).__enter__):
        with pytest.raises(InvalidInputError, match=f"ECHOMQ_EMBEDDED(=| must be 0 or 1, not ){value}"):
            use()
    assert not list(shop.iterdir())


def test_read_only_command_creates_no_embedded_server_folder(shop) -> None:
    with pytest.raises(EmbeddedServerError, match=f"no embedded server in {shop}"), connected(None):
        pass
    assert not list(shop.iterdir())


def test_folder_in_a_parent_directory_is_used_only_if_it_holds_data(monkeypatch, caplog, capsys) -> None:
    with embedded.folder(".echomq") as above:
        blog = above.parent / "blog"
        blog.mkdir()
        monkeypatch.chdir(above.parent)
        with connected(None, creates=True):
            assert str(above) in capsys.readouterr().err
        embedded.stop(above)
        monkeypatch.chdir(blog)
        assert find_home() == blog / ".echomq"

        with EchoMQ(home=above) as mq:
            mq.job(name="hello")(lambda: None).enqueue()
        embedded.stop(above)
        assert find_home() == above
        choose()
        assert str(above) in caplog.messages[-1]

        (blog / ".echomq").mkdir()
        assert find_home() == blog / ".echomq"
