"""The items of a job that yields, on its page."""

from __future__ import annotations

import html
import re
from collections.abc import Iterator
from typing import Any

import pytest
from pydantic import BaseModel

from echomq import EchoMQ, current_job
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


def test_stream_items_are_html_escaped_and_masked_like_the_result(server, queue) -> None:
    with EchoMQ(server.url, default_queue=queue) as mq:
        path = page_of_a_dead_job(mq, ["</pre><blink>", "card-4111"])
        page = show(mq, path)
        assert '["</pre><blink>", "card-4111"]' in page.text
        assert "blink" not in page.names
        masked = show(mq, path, mask=lambda name, value: value[:1] if name == "result" else value)
        assert ("blink" in masked.text, "card-4111" in masked.source) == (True, False)


def test_codec_encoded_items_are_hidden_unless_decode_is_enabled(server, queue) -> None:
    with EchoMQ(server.url, default_queue=queue, codec=Reversing()) as mq:
        path = page_of_a_dead_job(mq, ["card-4111"])
        assert "(encoded)" in show(mq, path).text
        assert '["card-4111"]' in show(mq, path, decode=True).text


class Card(BaseModel):
    number: str
    holder: str = ""


@pytest.mark.parametrize("fails", [False, True], ids=["result", "items"])
def test_codec_encoded_models_with_unset_fields_are_hidden_unless_decode_is_enabled(server, queue, fails) -> None:
    with EchoMQ(server.url, default_queue=queue, codec=Reversing()) as mq:

        @mq.job(max_attempts=1)
        def cards() -> Iterator[Card]:
            yield Card(number="card-4111")
            if fails:
                raise OSError

        path = f"job?id={cards.enqueue().id}"
        burst(mq)
        hidden = show(mq, path)
        assert ("(encoded)" in hidden.text, '"card-4111", "holder"' in hidden.text) == (True, False)
        assert '[{"number": "card-4111", "holder": ""}]' in show(mq, path, decode=True).text


def test_large_stream_shows_only_its_first_items(server, queue) -> None:
    with EchoMQ(server.url, default_queue=queue) as mq:
        page = show(mq, page_of_a_dead_job(mq, ["x" * 400_000, "second item"]))
        assert ("First items" in page.text, "second item" in page.text) == (True, False)
        assert len(page.source) < 100_000


def open_boxes(source: str) -> list[str]:
    return re.findall(r'(?s)(?<!</summary>)<pre class="box">(.*?)</pre>', html.unescape(source))


@pytest.mark.parametrize(
    ("items", "shown"), [(["green ", "tea\n", '"hot"'], 'green tea\n"hot"'), (["a", 1], '["a", 1]')]
)
def test_items_are_joined_if_all_are_text(server, queue, items, shown) -> None:
    with EchoMQ(server.url, default_queue=queue) as mq:
        assert shown in open_boxes(show(mq, page_of_a_dead_job(mq, items)).source)


def test_result_is_joined_as_text_only_if_the_job_is_known_to_yield(server, queue) -> None:
    def yields() -> Iterator[str]:
        yield from ("green ", "tea")

    with EchoMQ(server.url, default_queue=queue, keep_info=True) as mq:
        jobs = mq.job(name="yields")(yields).enqueue(), mq.job(name="returns")(lambda: [*yields()]).enqueue()
        burst(mq)
        stream, plain = (show(mq, f"job?id={job.id}") for job in jobs)
        assert (open_boxes(stream.source), open_boxes(plain.source)) == (["green tea"], ['["green ", "tea"]'])
        assert "green tea" in plain.text


def test_only_long_values_of_steps_are_collapsed(server, queue) -> None:
    with EchoMQ(server.url, default_queue=queue) as mq:

        @mq.job(max_attempts=1)
        def asks() -> None:
            current_job().step("short", lambda: "brief")
            current_job().step("long", lambda: "word " * 200 + "<blink>")
            raise OSError

        job = asks.enqueue()
        burst(mq)
        page = show(mq, f"job?id={job.id}")
        visible = re.sub(r"(?s)</summary>.*?</details>", "", page.source)
        assert ("brief" in visible, "blink" in visible, "<blink>" in page.text) == (True, False, True)
