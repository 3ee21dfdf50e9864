"""The manual's procedures for `appendonly` and for restoring a snapshot keep a server's data, followed as printed."""

from __future__ import annotations

import re
import shlex
import shutil
import subprocess

import pytest

from echomq import EchoMQ
from support.manual import steps
from support.requirements import each_server
from support.servers import Kind, Server, wait_until

pytestmark = pytest.mark.slow


class StockServer(Server):
    """A server that is started from a configuration file, and at first keeps only snapshots."""

    def __init__(self, kind: Kind) -> None:
        super().__init__(kind, module=False)
        self.configuration = self.folder / "server.conf"
        # The delay for each key makes writing a file slow, as on a large server, so that not waiting for it loses data.
        self.configuration.write_text(
            f"port 0\nunixsocket {self.socket_path}\ndir {self.folder}\nsave 3600 1\nappendonly no\n"
            "appendfsync always\nrdb-key-save-delay 10000\n"
        )
        self._options = [str(self.configuration)]

    def execute(self, command: str):
        with self.client() as client:
            return client.execute(*command.split())

    def shut_down(self) -> None:
        with pytest.raises(ConnectionError):
            self.execute("SHUTDOWN")
        wait_until(lambda: not self.running, what="the server's exit")

    def add_data(self, name: str) -> set[bytes]:
        """Add a job and a key of another application, and return the keys of all data."""
        with EchoMQ(self.url) as mq:
            mq.remote("send", queue=name).enqueue()
        self.execute(f"SET other:{name} 1")
        return self.data()

    def data(self) -> set[bytes]:
        return {*self.execute("KEYS emq:*"), *self.execute("KEYS other:*")}


@pytest.fixture(params=each_server())
def stock(request):
    with StockServer(request.param) as server:
        yield server


def follow(link: str, server: StockServer) -> None:
    """Carry out the numbered steps in the section of the manual that `link` leads to."""
    for step in steps(link):
        take_step(step, server)


def take_step(step: str, server: StockServer) -> None:
    if step.startswith("Stop"):
        server.shut_down()
    if setting := re.match(r"Set `(.+?)` in the configuration file", step):
        server.configuration.write_text(f"{server.configuration.read_text()}\n{setting[1]}\n")
    if "Start the server" in step:
        server.start()
    if link := re.match(r"\[.+?\]\((.+?)\)", step):
        follow(link[1], server)
    if script := re.search(r"```sh\n(.+?)```", step, re.DOTALL):
        commands = script[1].replace("/path/to", shlex.quote(str(server.folder)))
        subprocess.run(["sh", "-c", commands], cwd=server.folder, check=True)
    if command := re.search(r"```text\n(.+?)```", step, re.DOTALL):
        awaited = set(re.findall(r"`(\w+:\w+)`", step))
        wait_until(lambda: awaited <= set(server.execute(command[1]).decode().split()), what=step)


def assert_crashes_lose_nothing(server: StockServer, expected: set[bytes]) -> None:
    server.restart()
    assert server.data() == expected
    expected = server.add_data("after-the-restart")
    server.restart()
    assert server.data() == expected


def test_turning_on_appendonly_keeps_the_data_and_lasts_over_restarts(stock):
    stock.add_data("in-the-snapshot")
    stock.execute("SAVE")
    expected = stock.add_data("only-in-memory")
    follow("servers.md#turning-on-the-append-only-file", stock)
    assert_crashes_lose_nothing(stock, expected)


@pytest.mark.parametrize("has_append_only_file", [True, False])
def test_restoring_a_snapshot_brings_back_exactly_its_data_and_lasts_over_restarts(stock, has_append_only_file):
    expected = stock.add_data("in-the-backup")
    stock.execute("SAVE")
    shutil.copy(stock.folder / "dump.rdb", stock.folder / "backup.rdb")
    if has_append_only_file:
        follow("servers.md#turning-on-the-append-only-file", stock)
    stock.execute("FLUSHALL")
    stock.add_data("after-the-backup")
    follow("moving.md#restoring-a-snapshot", stock)
    assert_crashes_lose_nothing(stock, expected)
    set_aside = {path.name for path in stock.folder.glob("before-restore.*/*")}
    assert set_aside == ({"dump.rdb", "appendonlydir"} if has_append_only_file else {"dump.rdb"})
