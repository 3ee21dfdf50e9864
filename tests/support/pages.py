"""Use the dashboard's pages as a browser without scripts would, and make dead jobs for them."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager
from html.parser import HTMLParser
from threading import Event, Thread
from typing import Any
from urllib.parse import parse_qs

from echomq import EchoMQ, jobs, mint, workers
from echomq.dashboard.request_response import Request
from echomq.dashboard.site import Site


class Seen(HTMLParser):
    """A page after any redirect, with its text, links and buttons. `address` is what a reload would fetch."""

    def __init__(self, site: Site, url: str, form: Any = None, *, may_write: bool = True) -> None:
        super().__init__()
        self.site, self.text, self.target, self.message = site, "", "", ""
        self.names: set[str] = set()
        self.hidden: dict[str, list[str]] = {}
        self.fields: dict[str, list[str]] = {}
        """The texts in the page's visible fields."""
        self.focus = ""
        """The name of the field, or the text of the button or link, that has the focus."""
        self.boxes: list[str] = []
        self.controls: list[list[str]] = []
        self.button_fields: dict[int, dict[str, list[str]]] = {}
        self.inside, self._area, self._focused = False, "", None
        while url:
            assert url.startswith("/q/")
            path, _, query = url[2:].partition("#")[0].partition("?")
            self.address, self.method = url, "GET" if form is None else "POST"
            request = Request(
                self.method, path, parse_qs(query), form or {}, "/q", may_write, "ada", None, self.message
            )
            answer = site.respond(request)
            self.status, self.source = answer.status, answer.body.decode()
            url, form, self.message = answer.location or "", None, answer.message or self.message
        self.feed(self.source)
        if self._focused is not None:
            self.focus = self.controls[self._focused][2]

    def handle_starttag(self, tag: str, attrs: Any) -> None:
        given = dict(attrs)
        self.names |= {tag, *given}
        if "autofocus" in given and not self.focus and self._focused is None:
            self.focus, self._focused = ("", len(self.controls)) if tag in ("a", "button") else (given["name"], None)
        if tag == "form":
            self.target = given.get("action", "")
        elif tag in ("a", "button"):
            self.button_fields[len(self.controls)] = (
                {given["name"]: [given.get("value", "")]} if "name" in given else {}
            )
            self.controls.append([tag, given.get("href") or given.get("formaction") or self.target, ""])
            self.inside = True
        elif given.get("type") == "hidden" and self.target:
            self.hidden.setdefault(given["name"], []).append(given["value"])
        elif given.get("type") == "checkbox" and given.get("name") == "job":
            self.boxes.append(given["value"])
        elif tag == "textarea" or (tag == "input" and "type" not in given):
            self.fields[given["name"]] = [given.get("value", "")]
            self._area = given["name"] if tag == "textarea" else ""

    def handle_endtag(self, tag: str) -> None:
        self.inside &= tag not in ("a", "button")
        self._area = ""

    def handle_data(self, data: str) -> None:
        self.text += data
        if self._area:
            self.fields[self._area][0] += data
        if self.inside:
            self.controls[-1][2] += data

    @property
    def buttons(self) -> list[str]:
        return [text for tag, _, text in self.controls if tag == "button"]

    def press(self, text: str, **form: list[str]) -> Seen:
        found = [each for each in self.controls if each[2] == text]
        assert found, self.text
        own_field = self.button_fields[self.controls.index(found[0])]
        typed = self.fields if 'class="question' in self.source else {}
        return Seen(self.site, found[0][1], None if found[0][0] == "a" else self.hidden | typed | own_field | form)


def show(mq: EchoMQ, path: str, **options: Any) -> Seen:
    return Seen(Site(mq, **options), f"/q/{path}")


@contextmanager
def busy_workers(mq: EchoMQ) -> Iterator[list[str]]:
    """Yield a list. Each queue that is put into it soon has a live worker, which takes no job."""
    queues, has_ended = list[str](), Event()

    def beat() -> None:
        while not has_ended.wait(0.05):
            for queue in queues:
                mq.run(workers.beat(queue, "busy", "{}"))

    thread = Thread(target=beat)
    thread.start()
    try:
        yield queues
    finally:
        has_ended.set()
        thread.join()


def kill_next(mq: EchoMQ, error: str) -> str:
    job = mq.run(jobs.claim(mq.default_queue))
    assert job is not None
    mq.run(jobs.retry(mq.default_queue, job.id, job.token, delay_ms=0, max_attempts=1, error=error))
    return job.id


def dead(mq: EchoMQ, error: str, name: str = "send", *args: object) -> str:
    mq.run(jobs.enqueue(mq.default_queue, mint(), json.dumps({"v": 1, "job": name, "args": args})))
    return kill_next(mq, error)
