"""The items of a job that yields, on its page."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from echomq import EchoMQ
from support.apps import burst
from support.pages import show
from support.waiting_shop import Reversing


def page_of_a_dead_job(mq: EchoMQ, items: list[Any]) -> str:
    @mq.job(max_attempts=1)
    def says() -> Iterator[Any]:
        yield from items
        raise OSError

    job = says.enqueue()
    burst(mq)
    return f"job?id={job.id}"


def test_items_are_text_behind_the_mask_of_the_result(server, queue) -> None:
    with EchoMQ(server.url, default_queue=queue) as mq:
        path = page_of_a_dead_job(mq, ["</pre><blink>", "card-4111"])
        page = show(mq, path)
        assert '["</pre><blink>", "card-4111"]' in page.text
        assert "blink" not in page.names
        masked = show(mq, path, mask=lambda name, value: value[:1] if name == "result" else value)
        assert ("blink" in masked.text, "card-4111" in masked.source) == (True, False)


def test_what_a_codec_has_encoded_stays_closed(server, queue) -> None:
    with EchoMQ(server.url, default_queue=queue, codec=Reversing()) as mq:
        path = page_of_a_dead_job(mq, ["card-4111"])
        assert "(encoded)" in show(mq, path).text
        assert '["card-4111"]' in show(mq, path, decode=True).text


def test_only_the_first_items_are_shown(server, queue) -> None:
    with EchoMQ(server.url, default_queue=queue) as mq:
        page = show(mq, page_of_a_dead_job(mq, ["x" * 400_000, "second item"]))
        assert ("First items" in page.text, "second item" in page.text) == (True, False)
        assert len(page.source) < 100_000
