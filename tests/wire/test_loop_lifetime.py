"""An event loop that is dropped or closed by hand leaves no connection and logs no error."""

import asyncio
import gc
import weakref
from collections.abc import Iterator

import pytest
import uvloop

from echomq import EchoMQ
from echomq.wire import loop_lifetime
from support.apps import burst
from support.consumer_scene import until
from support.servers import wait_until

pytestmark = pytest.mark.filterwarnings("ignore::ResourceWarning", "ignore:coroutine method 'aclose'")


def clients_of(server):
    with server.client() as client:
        return {line.split()[0] for line in client.execute("CLIENT", "LIST").splitlines() if b"name=echomq" in line}


@pytest.mark.table
@pytest.mark.parametrize("waits", [False, True], ids=["send", "result"])
@pytest.mark.parametrize("ending", ["asyncio dropped", "asyncio closed", "uvloop closed"])
def test_loop_is_collected_with_its_connections(server, caplog, ending, waits):
    async def view():
        await work.aenqueue()
        if waits:
            assert await completed.result() == [1]

    def request():
        loop = (uvloop if "uvloop" in ending else asyncio).new_event_loop()
        loop.run_until_complete(view())
        if "closed" in ending:
            loop.close()
        return weakref.ref(loop)

    with EchoMQ(server.url) as mq:

        @mq.job(name="work")
        def work() -> Iterator[int]:
            yield 1

        completed = work.enqueue()
        burst(mq)
        before, loops = clients_of(server), [request() for _ in range(3)]
        gc.collect()
        assert [loop() for loop in loops] == [None] * 3
        wait_until(lambda: clients_of(server) <= before)
    assert [record.message for record in caplog.records if record.levelname == "ERROR"] == []


async def test_running_loop_keeps_its_connection_until_the_app_is_dropped(server, monkeypatch):
    monkeypatch.setattr(loop_lifetime, "_DAY_S", 0)
    before, mq = clients_of(server), EchoMQ(server.url)
    first = await (await mq.aconnection()).execute("CLIENT", "ID")
    gc.collect()
    assert await (await mq.aconnection()).execute("CLIENT", "ID") == first
    del mq
    await until(lambda: (gc.collect(), clients_of(server) <= before)[1])
