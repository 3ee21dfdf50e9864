"""The call with which a database transaction learns whether the server would accept its jobs."""

from __future__ import annotations

from echomq.protocol.verbs.admission import check_send
from echomq.wire import connect
from support.proxy import Proxy
from support.servers import Server


def test_check_of_a_send_stores_nothing_and_is_repeated_after_a_lost_reply(server: Server, queue: str) -> None:
    lost: list[bool] = []
    with Proxy(server) as proxy, connect(proxy.url, lease_node=False, patience=30) as conn, server.client() as raw:
        conn.run(check_send(queue))
        proxy.lose_next_reply(lambda: lost.append(True))
        conn.run(check_send(queue))
        assert (lost, raw.execute("KEYS", f"*{queue}*")) == ([True], [])
