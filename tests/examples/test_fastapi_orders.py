"""examples/fastapi_orders starts with one command, charges each order once, and none that was refused."""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from echomq import EchoMQ
from support.examples import ROOT
from support.servers import Server, wait_until
from support.subprocesses import python
from support.web import Reply, over_http


@pytest.mark.slow
def test_accepted_order_is_charged_once_and_rejected_order_is_not_charged(server: Server, tmp_path: Path) -> None:
    pytest.importorskip("uvicorn", reason="uvicorn comes with the dev group, not with the test group")
    command = [sys.executable, "-m", "uvicorn", "examples.fastapi_orders.web:app", "--port", "0"]
    settings = {"ECHOMQ_URL": server.url, "DATABASE_URL": f"sqlite+aiosqlite:///{tmp_path}/db"}
    log = tmp_path / "log"
    with log.open("w") as output:
        shop = subprocess.Popen(command, cwd=ROOT, env=os.environ | settings, stdout=output, stderr=output)
    try:
        wait_until(lambda: "running on" in log.read_text() or shop.poll() is not None)
        (url,) = re.findall(r"running on (\S+)", log.read_text())

        def order(quantity: int) -> Reply:
            body = json.dumps({"address": "ada@example.org", "item": "tea", "quantity": quantity})
            return over_http(url, "/orders", method="POST", headers={"Content-Type": "application/json"}, body=body)

        assert order(11).status == 409
        placed = json.loads(order(2).body)
        wait_until(lambda: "to ada@example.org: you paid 9.00" in log.read_text())
        with EchoMQ(server.url) as mq:
            mq.handle(placed["job"]).get(40)
            mq.remote("examples.fastapi_orders.tasks.charge", queue="orders").enqueue(placed["order"]).get(40)
            wait_until(lambda: mq.queue("orders").info().completed == 2)
        assert json.loads(over_http(url, f"/orders/{placed['order']}").body)["charged_cents"] == 900
        assert over_http(url, "/queue/").status == 200
        shop.send_signal(signal.SIGINT)
        assert shop.wait() == 0
    finally:
        shop.kill()
        shop.wait()
        print(log.read_text())
    assert (log.read_text().count("you paid"), "Traceback" in log.read_text()) == (1, False)


@pytest.mark.slow
def test_web_server_stops_if_its_worker_fails(server: Server, tmp_path: Path) -> None:
    pytest.importorskip("uvicorn", reason="uvicorn comes with the dev group, not with the test group")
    program = """
import asyncio, uvicorn
from examples.fastapi_orders.web import app, mq

web = uvicorn.Server(uvicorn.Config(app, port=0))

async def read():
    while not web.started:
        await asyncio.sleep(0.01)
    raise ConnectionError("refused")

@mq.lifespan
async def client():
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(read())
        yield

web.run()
"""
    shop = python("-c", program, folder=ROOT, ECHOMQ_URL=server.url, DATABASE_URL=f"sqlite+aiosqlite:///{tmp_path}/db")
    assert shop.returncode != 0
    assert "client raised ConnectionError: refused" in shop.stderr
