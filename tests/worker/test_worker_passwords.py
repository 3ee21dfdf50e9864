"""A password is rotated as the manual says, and a worker can no longer log in."""

from __future__ import annotations

import asyncio
import re
from pathlib import Path

import pytest

from echomq import EchoMQ, Worker, current_job
from echomq.errors import ConnectError
from support.consumer_scene import until
from support.manual import steps
from support.servers import Server

MANUAL = (Path(__file__).parents[2] / "docs/servers.md").read_text()
RULE = re.search(r"^ACL SETUSER name (~emq.*)$", MANUAL, re.MULTILINE)[1]
COMMANDS = re.findall("`([A-Z]+ .*?)`", "".join(steps("servers.md#passwords-and-tokens")))


class ConfiguredServer(Server):
    """A server that reads its users from a configuration file, or from an ACL file that it names."""

    def __init__(self, *, has_acl_file: bool = False) -> None:
        super().__init__(aof=True, module=False)
        user, users = f"user name on >old {RULE}\n", self.folder / "users.acl"
        users.write_text(user)
        (self.folder / "server.conf").write_text(f"aclfile {users}\n" if has_acl_file else user)
        self._options.insert(0, str(self.folder / "server.conf"))

    def app(self, password: str) -> EchoMQ:
        return EchoMQ(self.url.replace("//", f"//name:{password}@"), max_attempts=1)

    def execute(self, command: str) -> None:
        with self.client() as client:
            client.execute(*command.split())


@pytest.mark.repeated
@pytest.mark.parametrize("save", ["CONFIG REWRITE", "ACL SAVE"])
async def test_steps_of_the_manual_stop_a_forgotten_worker_and_survive_a_restart(save, caplog):
    assert f"`{save}`" in MANUAL
    with ConfiguredServer(has_acl_file=save == "ACL SAVE") as server:
        async with server.app("old") as forgotten, server.app("new") as updated:
            forgotten.job(name="who")(lambda: "forgotten")
            who, worker = updated.job(name="who")(lambda: "updated"), Worker(forgotten, grace=0)
            serving = asyncio.create_task(worker.serve())
            assert await (await forgotten.jobs["who"].aenqueue()).result() == "forgotten"
            for command in (command for command in COMMANDS if not command.startswith("SENTINEL")):
                server.execute(command.replace("CONFIG REWRITE", save))
            job = await who.aenqueue()
            await until(lambda: "WRONGPASS" in caplog.text, "the forgotten worker's complaint")
            assert await job.astate() == "pending"
            worker.stop()
            await serving
            server.kill9()
            server.start()
            await Worker(updated, burst=True).serve()
            assert await job.result(0) == "updated"
        async with server.app("old") as forgotten:
            with pytest.raises(ConnectError, match="WRONGPASS"):
                await forgotten.remote("who").aenqueue()


async def test_refused_login_drops_a_progress_report_but_fails_a_step(caplog):
    with ConfiguredServer() as server:
        async with server.app("old") as mq:
            reports = []

            @mq.job
            def work():
                server.execute("ACL SETUSER name >new <old")
                try:
                    reports.extend([current_job().progress(0.5), current_job().log("half")])
                    current_job().step("charge", int)
                finally:
                    server.execute("ACL SETUSER name >old")

            job = await work.aenqueue()
            await Worker(mq, burst=True).serve()
            assert (len(reports), await job.astate()) == (2, "dead")
            assert "WRONGPASS" in (await job.ainfo()).error
    assert re.search(rf"{job.id}.*dropped.*WRONGPASS", caplog.text)
