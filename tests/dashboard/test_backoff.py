"""The backoff page as the server draws it, for every kind of policy."""

from __future__ import annotations

from datetime import timedelta

import pytest

from echomq import EchoMQ, Exponential, Fixed, Jitter
from echomq.dashboard.request_response import Request
from echomq.dashboard.site import Site


def by_table(attempts: int) -> timedelta:
    return timedelta(seconds=[1, 5][attempts - 1])


@pytest.mark.parametrize(
    ("attempts", "backoff", "says"),
    [
        (None, None, "Gives up after 1h 8m<"),
        (1, None, "Gives up at once"),
        (86_401, Fixed(timedelta(seconds=1)), "Gives up after 1d<"),
        (5, Jitter(Exponential(timedelta(seconds=1), timedelta(seconds=3))), "Gives up after up to 9s<"),
        (2, 0.25, "backoff=Fixed(timedelta(milliseconds=250))<"),
        (2, 7_200, "backoff=Fixed(timedelta(hours=2))<"),
        (2, Exponential(timedelta(seconds=90), timedelta(minutes=5)), "(timedelta(seconds=90), timedelta(minutes=5))<"),
        (9, [0.5, 60], "max_attempts=9, backoff=[0.5, 60]<"),
        (3, by_table, "max_attempts=3, backoff=by_table<"),
        (3, Jitter(by_table), "backoff=Jitter(by_table)<"),
        (200, lambda n: timedelta(seconds=n), "Gives up after 5h 31m<"),
        (10_001, lambda n: timedelta(seconds=n > 5), "Gives up after 2h 46m<"),
        (10_002, lambda n: timedelta(seconds=n > 5), "Gives up after about 2h 46m<"),
        (1, [5], "max_attempts=1, backoff=[0]<"),
        (9, [5], '<td class="m typed"><code>[5]</code>'),
        (10_002, Exponential(timedelta(seconds=1), timedelta(seconds=1)), "Gives up after 2h 46m<"),
        (100, None, "Show the attempts as"),
        (101, None, "Show the first 100 attempts as"),
        (4, by_table, "The backoff function raised IndexError"),
    ],
)
def test_backoff_page_shows_the_jobs_retry_policy(server, attempts, backoff, says):
    with EchoMQ(server.url) as mq:

        @mq.job(name="call", max_attempts=attempts, backoff=backoff)
        def call() -> None: ...

        answer = Site(mq).respond(Request("GET", "/backoff", {"job": ["call"]}))
    assert answer.status == 200
    assert says in answer.body.decode()
