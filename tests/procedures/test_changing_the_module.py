"""The manual's steps to replace or remove the native module leave a server that starts, with its jobs."""

from __future__ import annotations

import re
import shutil
import stat
import subprocess

import pytest

from echomq import EchoMQ
from support.apps import burst
from support.manual import section
from support.requirements import each_server, require_module
from support.servers import Server

pytestmark = pytest.mark.slow

TEXT = section("servers.md#the-native-module")
REPLACE, REMOVE = re.findall(r"^\* (.*\n(?: .*\n)*)", TEXT, re.MULTILINE)
CHECK, MODULE_NAME = re.search("check that `(.+?)` shows `(.+?)`", TEXT).groups()
RULES = re.findall(r"^ACL SETUSER (.+)$", section("servers.md#missing-permissions"), re.MULTILINE)


class ServerWithModule(Server):
    """A server that loads the module as the page says for production, and has saved the page's rules for it."""

    def __init__(self, kind):
        super().__init__(kind, aof=True, module=False)
        self.module_file, self.configuration = self.folder / "echomq.so", self.folder / "server.conf"
        shutil.copy(require_module(), self.module_file)
        line = re.search("`(loadmodule .+?)` to the configuration", TEXT)[1]
        self.configuration.write_text(line.replace("/srv/echomq", str(self.folder)) + "\n")
        self._options.insert(0, str(self.configuration))

    def execute(self, command):
        with self.client() as client:
            return client.execute(*command.split())

    def shows_module(self):
        return any(MODULE_NAME.encode() in module for module in self.execute(CHECK))

    def send(self, count):
        with EchoMQ(self.url, wire=6) as mq:
            mq.enqueue_many(mq.remote("work").s(number) for number in range(count))

    def run_jobs(self):
        ran = []
        with EchoMQ(self.url) as mq:
            mq.job(name="work")(lambda number: ran.append(number))
            burst(mq)
        return sorted(ran)


@pytest.fixture(params=each_server())
def running(request):
    with ServerWithModule(request.param) as server:
        for rule in RULES:
            server.execute(f"ACL SETUSER {rule}")
        server.execute("CONFIG REWRITE")
        yield server


def test_replacing_the_file_leaves_the_running_server_alone_and_takes_effect_at_its_restart(running):
    new_file = shutil.copyfile(require_module(), running.folder / "download.so")
    if "make the new file executable" in REPLACE:
        new_file.chmod(new_file.stat().st_mode | stat.S_IXUSR)
    program = re.search("put it in place with `(.+?)`", REPLACE)[1]
    subprocess.run([program, new_file, running.module_file], check=True)
    running.send(50)
    running.restart()
    assert running.shows_module()
    assert running.run_jobs() == list(range(50))


def test_server_starts_with_its_jobs_after_the_module_is_removed(running):
    running.send(50)
    assert "stop the server" in REMOVE
    running.kill9()
    directive, rule_prefix = re.findall("`(.+?)`", REMOVE)
    lines = [line for line in running.configuration.read_text().splitlines() if not line.startswith(directive)]
    running.configuration.write_text(re.sub(rf" {re.escape(rule_prefix)}\S+", "", "\n".join(lines)))
    running.module_file.unlink()
    running.start()
    assert not running.shows_module()
    assert running.run_jobs() == list(range(50))
