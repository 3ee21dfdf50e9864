"""Without a URL: which folder is used, what is said about it, and how it is turned off."""

from __future__ import annotations

import logging
from pathlib import Path
from typing import Any

import pytest

from echomq import EchoMQ, InvalidInputError, Worker, connect
from echomq.cli.shared import connected
from echomq.errors import EmbeddedServerError
from echomq.wire.embedded import find_home
from support import embedded


@pytest.fixture(autouse=True)
def shop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    for name in ("ECHOMQ_HOME", "ECHOMQ_URL", "ECHOMQ_EMBEDDED", "REDIS_URL", "VALKEY_URL"):
        monkeypatch.delenv(name, raising=False)
    (tmp_path / "shop").mkdir()
    monkeypatch.chdir(tmp_path / "shop")
    return tmp_path / "shop"


def choose(**options: Any) -> None:
    EchoMQ(**options).backend.connections.server.source()


@pytest.mark.parametrize(
    ("variable", "options"),
    [("REDIS_URL", {}), ("VALKEY_URL", {}), ("ECHOMQ_URL", {"durable": True}), ("ECHOMQ_URL", {"home": ".echomq"})],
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


def test_embedded_server_notice_names_a_late_load_dotenv(shop, monkeypatch, caplog) -> None:
    mq = EchoMQ()
    monkeypatch.setenv("ECHOMQ_URL", f"unix://{shop}/socket")
    mq.backend.connections.server.source()
    (said,) = caplog.messages
    assert "set after EchoMQ() was called, as by a late load_dotenv()" in said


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
    mq = EchoMQ()
    mq.job(name="hello")(lambda: None)
    worker = Worker(mq)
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
        assert "mkdir .echomq" in caplog.messages[-1]

        (blog / ".echomq").mkdir()
        assert find_home() == blog / ".echomq"
