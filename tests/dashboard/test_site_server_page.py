"""The Server page's advice about settings, and its table of memory by queue."""

from __future__ import annotations

import re
from collections.abc import Callable

import pytest

from echomq import EchoMQ
from echomq.dashboard.request_response import Request
from echomq.dashboard.site import Site
from support.apps import burst
from support.replica_scenes import start_backup
from support.servers import Server, wait_until


@pytest.mark.parametrize(
    ("options", "advice"),
    [
        ([], "<code>CONFIG SET appendonly yes</code>, then CONFIG REWRITE"),
        (["--rename-command", "CONFIG", ""], "Set <code>appendonly yes</code> in your provider"),
    ],
)
def test_config_set_is_advised_only_where_it_is_allowed(
    start_server: Callable[..., Server], options: list[str], advice: str
) -> None:
    with EchoMQ(start_server(options=options).url) as mq:
        site = Site(mq)
        wait_until(lambda: advice in site.respond(Request("GET", "/server")).body.decode(), what="the advice")
        assert "or it will start empty" in site.respond(Request("GET", "/server")).body.decode()


@pytest.mark.parametrize(
    ("options", "shown"),
    [
        ([], r'&lt;b&gt;</a></th><td class="n">0</td><td class="n">0</td><td class="n">\d{3}\.\d kB</td>'),
        (["--rename-command", "MEMORY", ""], "The server does not allow measuring queue &lt;b&gt;"),
    ],
)
def test_page_shows_the_bytes_of_results_or_says_that_measuring_is_not_allowed(
    start_server: Callable[..., Server], options: list[str], shown: str
) -> None:
    with EchoMQ(start_server(options=options).url, default_queue="<b>") as mq:
        mq.job(name="fetch")(lambda: "x" * 200_000).enqueue()
        burst(mq)
        assert re.search(shown, Site(mq).respond(Request("GET", "/server")).body.decode())


def test_backup_is_not_shown_as_a_replica(start_sentinels):
    primary = start_sentinels(sentinels=0).primary
    with start_backup(primary), EchoMQ(primary.url) as mq:
        assert re.search(r"Replicas</th><td[^>]*>1<", Site(mq).respond(Request("GET", "/server")).body.decode())
