"""What all actions share: addresses for their questions, forms that keep a wrong value, and a message."""

from __future__ import annotations

import logging
import re
from html import unescape
from urllib.parse import urlencode

import pytest

from echomq import EchoMQ
from echomq.dashboard import dashboard_wsgi
from echomq.dashboard.actions import ACTIONS
from echomq.dashboard.request_response import Request
from echomq.dashboard.routes import PAGES
from echomq.dashboard.site import Site
from support.every_button import ways
from support.pages import Seen, dead, show
from support.web import by_wsgi, pausing

WRONG = ' <b>"wrong", { '
INTERNAL_WORDS = re.compile(r"[a-z]_[a-z]|9007199254740991|EMQ")


@pytest.fixture
def mq(server, queue):
    with EchoMQ(server.url, default_queue=queue) as mq:
        yield mq


def error_beside(page, name):
    """Return the label of the wrong field and the error that follows it."""
    assert (page.status, page.focus, page.source.count("aria-invalid")) == (400, name, 1)
    assert page.source.count('id="mistake"') == 1
    field = rf'<label><span>([^<]*)</span><\w+ name="{name}"[^>]* aria-invalid(?:(?!<label).)*id="mistake"[^>]*>([^<]*)'
    return map(unescape, re.search(field, page.source, re.DOTALL).groups())


def check_wrong_value(page, name):
    label, error = error_beside(page, name)
    assert page.fields[name] == [WRONG]
    assert re.split(r",| \(", label)[0].lower() in error.lower()
    assert not INTERNAL_WORDS.search(error)
    assert "b" not in page.names or "<b>&quot;" not in page.source


def test_every_form_shows_a_wrong_value_again_and_then_accepts_the_right_one(mq, caplog):
    caplog.set_level(logging.INFO, "echomq.dashboard")
    all_ways = ways(mq)
    assert all_ways.keys() == ACTIONS.keys()
    for do, way in all_ways.items():
        page = show(mq, way.page)
        for button in way.buttons:
            assert page.method == "GET", do
            is_form = 'class="question' in page.source and page.fields
            right = {name: [f" {text} "] for name, text in way.typed.items()} if is_form else {}
            assert not is_form or page.focus == next(iter(page.fields))
            for name in list(page.fields) if is_form else ():
                page = page.press(button, **dict.fromkeys(page.fields, ("",)) | right | {name: [WRONG]})
                check_wrong_value(page, name)
                assert all(page.fields[other] == right[other] for other in right.keys() - {name})
            assert "none for no limit" not in page.text  # a lane would return to the rate of its jobs
            page = page.press(button, **(dict.fromkeys(page.fields, ("",)) | right if is_form else {}))
        assert (page.status, page.method, way.subject in page.message) == (200, "GET", True), do
        assert page.message in page.text
        assert page.message not in Seen(page.site, page.address).text
    done = [re.match(r"user 'ada' ran the action (\S+) .*\([12] changed\)", text) for text in caplog.messages]
    assert [found[1] for found in done if found] == list(ACTIONS)
    assert "wrong" not in caplog.text


@pytest.mark.parametrize("limit", ["ceiling", "rate", "keep_dead", "keep_dead_for", "keep_completed"])
def test_each_limit_of_a_queue_names_its_field(mq, queue, limit):
    form = show(mq, f"ask?do=set-queue&queue={queue}&setting={limit}")
    check_wrong_value(form.press("Set the limit", value=[WRONG]), "value")
    for text in ("0s", "9" * 16, "1,00", *(["0"] if limit in ("ceiling", "rate") else [])):
        _, error = error_beside(form.press("Set the limit", value=[text]), "value")
        assert not INTERNAL_WORDS.search(error), text
    assert "Changed the limit" in form.press("Set the limit", value=["no limit"]).message


def test_every_filter_shows_a_wrong_value_again_and_keeps_the_other_parameters(mq, queue):
    ways(mq)
    refused = set()
    for path in PAGES:
        for name in {"queue", *show(mq, f"{path}?queue={queue}").fields}:
            page = show(mq, f"{path}?{urlencode({'state': 'dead', 'page': 1, name: WRONG})}")
            if page.status == 400:
                check_wrong_value(page, name)
                assert re.findall(r'type="hidden" name="(state|page)" value="(\w+)', page.source) == [("state", "dead")]
                refused.add(name)
    assert [show(mq, path).focus for path in ("jobs", "failures")] == ["", ""]
    assert refused == {"queue", "since", "until", "waits_for"}
    label, error = error_beside(show(mq, "jobs?since=1h&until=2h"), "until")
    assert (label, "since must be earlier than until" in error) == ("Until", True)


def test_text_area_keeps_its_lines_and_is_not_filled_from_an_address(mq):
    form = show(mq, f"job?id={dead(mq, 'boom', 'send', 1)}").press("Edit and run a copy")
    assert form.press("Run the copy", call=['{"args": [\r\n1,\r\n]}']).fields == {"call": ['{"args": [\n1,\n]}']}
    assert Seen(form.site, f"{form.address}&call=planted").fields == form.fields
    huge = form.press("Run the copy", call=[f'{{"args": ["{"x" * mq.max_payload}"]}}'])
    assert (huge.status, huge.focus) == (400, "call")


def test_filters_ignore_the_spaces_at_their_ends(mq, queue):
    send = mq.job(name="send")(lambda to: None)
    job, spaced = send.options(lane="acme", own_id="order-17").enqueue("ada"), send.options(lane="acme ").enqueue("bob")
    send.cron("0 3 * * *", name="nightly").register("x")
    send.cron("0 3 * * *", name=" spaced ").register("x")
    typed = urlencode({"text": " ada ", "name": "send ", "lane": " acme ", "queue": f"{queue} ", "since": "1h 5m ago "})
    page = show(mq, f"jobs?{typed}")
    assert [key.split()[2] for key in page.boxes] == [job.id]
    assert page.press("Delete all").buttons == ["Delete 1 job"]
    assert all(job.id in show(mq, f"job?id={text}+").text for text in (job.id, "order-17"))
    assert "1 schedule," in show(mq, "schedules?name=nightly+").text
    assert len(show(mq, "jobs?name=+").press("Delete all").hidden["ids"][0].split()) == 2
    # Links still lead to names that have such spaces.
    assert [key.split()[2] for key in show(mq, "lanes?lane=acme").press("acme ").boxes] == [spaced.id]
    show(mq, "schedules").press(" spaced ").press("Pause")
    assert mq.schedule(" spaced ").info().paused


def test_selection_that_is_too_long_for_an_address_is_still_asked_about(mq, monkeypatch):
    for _ in range(3):
        dead(mq, "boom")
    listed = show(mq, "jobs?state=dead")
    assert listed.press("Delete selected", job=listed.boxes).method == "GET"
    monkeypatch.setattr("echomq.dashboard.actions._MAX_ADDRESS", 150)
    question = listed.press("Delete selected", job=listed.boxes)
    assert (question.method, "Deleted 3 jobs" in question.press("Delete 3 jobs").message) == ("POST", True)


def test_address_of_an_action_without_a_question_changes_nothing(mq, queue):
    assert show(mq, f"act?do=pause-queue&queue={queue}&back=lanes").address == "/q/lanes"
    assert not mq.queue(queue).info().paused


@pytest.mark.parametrize(
    ("path", "form"),
    [
        ("ask?do=remove", {"text": [""]}),
        ("ask?do=remove", {"name": [" "]}),
        ("act?do=pause-queue", {"queue": [""]}),
        ("act?do=pause-queue", {"queue": [" "]}),
        ("ask?do=run-schedule&queue=a", {"name": [""]}),
    ],
)
def test_blank_field_is_refused_before_any_question_or_change(server, path, form):
    with EchoMQ(server.url, prefix="shop") as mq:
        page = Seen(Site(mq), f"/q/{path}", form)
    assert (page.status, "is empty" in page.text) == (400, True)


def test_schedule_whose_name_is_a_space_can_be_paused(mq):
    mq.job(name="report")(lambda: None).cron("0 3 * * *", name=" ").register()
    show(mq, "schedules").press("Pause")
    assert mq.schedule(" ").info().paused


def test_limit_that_deletes_jobs_says_when_and_its_question_leads_back_to_the_typed_value(mq, queue):
    dead(mq, "boom")
    question = show(mq, f"ask?do=set-queue&queue={queue}&setting=keep_dead").press("Set the limit", value=["0"])
    assert (question.focus, question.press("Go back").fields) == ("Go back", {"value": ["0"]})
    assert "within about 30 seconds" in question.press("Set the limit and delete 1 dead job").message
    after_back = Seen(question.site, question.address)
    assert "30 seconds" not in after_back.press("Set the limit", value=["5"]).message
    assert after_back.press("Set the limit", value=["0"]).buttons == ["Set the limit and delete 1 dead job"]


def test_messages_say_why_a_schedule_was_not_changed(mq, queue):
    schedule = mq.job(name="report")(lambda: None).options(dedup="one").cron("0 3 * * *", name="nightly")
    schedule.register()
    page = show(mq, "schedules")
    question = page.press("Run now")
    assert question.press("Run it now").message == f"Sent 1 job from the schedule nightly of {queue}."
    assert "Nothing was sent: a job holds the deduplication key" in question.press("Run it now").message
    assert page.press("Pause").message == f"Paused the schedule nightly of {queue}."
    assert show(mq, "schedules").press("Resume").message == f"Resumed the schedule nightly of {queue}."
    schedule.cancel()
    assert "no longer exists" in page.press("Pause").message


@pytest.mark.parametrize(("prefix", "path"), [("", "/"), ("/a;b", "/a%3Bb")])
def test_message_travels_in_a_cookie_that_only_a_navigation_uses_up(mq, prefix, path):
    def pages():  # each request may reach another process
        return dashboard_wsgi(mq, allow=lambda _: "write")

    cookie, *options = by_wsgi(pages(), **pausing("<é;>"), prefix=prefix).headers["set-cookie"].split("; ")
    assert options == [f"Path={path}", "Max-Age=60", "HttpOnly", "SameSite=Strict"]
    refresh, navigation = (
        by_wsgi(pages(), "/lanes", prefix=prefix, headers={"Cookie": f"a=1; {cookie}; b=2", "Accept": accept})
        for accept in ("*/*", "text/html,*/*")
    )
    assert (b"Paused" in refresh.body, "set-cookie" in refresh.headers) == (False, False)
    assert ">Paused the queue &lt;é;&gt;.<" in navigation.body.decode()
    assert navigation.headers["set-cookie"].startswith(f"echomq-message=; Path={path}; Max-Age=0;")


def test_page_that_will_reload_itself_leaves_the_message_for_the_real_one(start_server, monkeypatch):
    monkeypatch.setattr("echomq.dashboard.page_context._PAGE_TIMEOUT_S", 0)
    server = start_server()
    with EchoMQ(server.url) as mq:
        mq.connection()
        server.freeze()
        try:
            answer = Site(mq).respond(Request("GET", "/", message="Done."))
        finally:
            server.thaw()
    assert (b"Done." in answer.body, b"http-equiv" in answer.body, answer.message) == (True, True, None)
