"""An app whose jobs are in other modules: `imports=` and `--import`."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from echomq import EchoMQ, InvalidInputError, Worker
from support.servers import Server
from support.subprocesses import cli, python

APP = """
import os
from echomq import EchoMQ
mq = EchoMQ(os.environ["URL"], default_queue=os.environ["QUEUE"], imports=["shop.mail"])
"""
JOB = """
from shop.app import mq
@mq.job(process={process})
def run():
    print("ran", __name__, flush=True)
"""


@pytest.fixture
def shop(tmp_path: Path, server: Server, queue: str) -> dict[str, Any]:
    (tmp_path / "shop").mkdir()
    for name, text in ("app", APP), ("mail", JOB.format(process=False)), ("orders", JOB.format(process=True)):
        (tmp_path / "shop" / f"{name}.py").write_text(text)
    return {"folder": tmp_path, "URL": server.url, "QUEUE": queue}


@pytest.mark.slow
def test_cli_commands_and_job_processes_import_the_extra_modules(shop: dict[str, Any]) -> None:
    for words in ["mail.run"], ["orders.run", "--import", "shop.orders"]:
        sent = cli("send", "shop.app:mq", *words, **shop)
        assert sent.returncode == 0, sent.stderr
    worked = cli("worker", "shop.app:mq", "--burst", "--import", "shop.orders", **shop)
    assert sorted(worked.stdout.splitlines()) == ["ran shop.mail", "ran shop.orders"], worked.stderr


@pytest.mark.slow
def test_drain_imports_the_modules_listed_in_imports(shop: dict[str, Any]) -> None:
    program = """
from shop.app import mq, os
with mq.testing(os.environ["URL"]):
    mq.remote("shop.mail.run").enqueue()
    mq.drain_blocking()
"""
    done = python("-c", program, **shop)
    assert done.stdout == "ran shop.mail\n", done.stderr


@pytest.mark.slow
def test_eager_mode_imports_the_modules_listed_in_imports(shop: dict[str, Any]) -> None:
    program = """
from shop.app import mq
with mq.eager():
    mq.remote("shop.mail.run").enqueue()
"""
    done = python("-c", program, **shop)
    assert done.stdout == "ran shop.mail\n", done.stderr


def test_missing_module_in_imports_stops_the_worker_from_starting() -> None:
    with pytest.raises(InvalidInputError, match="no module named 'no_such_shop'"):
        Worker(EchoMQ("valkey://127.0.0.1", imports=["no_such_shop.mail"]))


@pytest.mark.parametrize("wrong", ["shop.mail", ["shop/mail"], ["mail.py"], ["shop.*"], [pytest]])
def test_imports_option_must_be_a_list_of_module_names(wrong: Any) -> None:
    with pytest.raises(InvalidInputError, match=r"must be a list of names|is not a module name"):
        EchoMQ("valkey://127.0.0.1", imports=wrong)
