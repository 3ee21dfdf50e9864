"""The access rules, guards, headers and static files are the same under ASGI and WSGI."""

from __future__ import annotations

import gzip
import logging
import re
from functools import partial
from importlib.resources import files
from types import SimpleNamespace

import pytest

from echomq import EchoMQ, InvalidInputError, jobs, mint
from echomq.dashboard import dashboard, dashboard_wsgi
from echomq.dashboard.access_control import MAX_FORM_BYTES
from support.web import by_asgi, by_wsgi, exchange, pausing


def anybody(visitor):
    return "write"


@pytest.fixture
def mq(server):
    with EchoMQ(server.url, default_queue="mail") as mq:
        mq.run(jobs.enqueue("mail", mint(), b"{}"))
        yield mq


@pytest.fixture(params=[(dashboard, by_asgi), (dashboard_wsgi, by_wsgi)], ids=["asgi", "wsgi"])
def mounted(request, mq):
    make, ask = request.param
    return lambda allow=anybody, **options: partial(ask, make(mq, allow=allow, **options))


def paused(mq) -> bool:
    return mq.queue("mail").info().paused


def links(reply) -> set[str]:
    return set(re.findall(r'(?:href|src|action)="([^"#]+)', reply.body.decode()))


@pytest.mark.parametrize(("access", "get", "post"), [(None, 403, 403), ("read", 200, 403), ("write", 200, 303)])
def test_allow_callback_decides_read_and_write_access(mounted, mq, access, get, post):
    ask = mounted(lambda visitor: access)
    replies = [ask(), ask("/static/dash.css"), ask(**pausing("mail"))]
    assert [each.status for each in replies] == [get, get, post]
    assert paused(mq) is (access == "write")
    for each in replies:
        assert re.match("default-src 'self';.* frame-ancestors 'none'", each.headers["content-security-policy"])
        assert each.headers["x-content-type-options"] == "nosniff"
    assert replies[0].headers["cache-control"] == "no-store"


def test_allow_callback_may_be_async_and_receives_the_visitor(mounted):
    async def may(visitor):
        return "read" if (visitor.headers.get("x-ROLE"), visitor.address) == ("staff", "127.0.0.1") else None

    ask = mounted(may)
    assert [ask(headers={"X-Role": "staff"}).status, ask().status] == [200, 403]


def test_invalid_allow_return_value_raises_invalid_input_error(mounted):
    with pytest.raises(InvalidInputError, match="allow must return 'write', 'read' or None, not True"):
        mounted(lambda visitor: True)()


def test_invalid_options_raise_when_the_dashboard_is_created(mounted):
    for name, value in [
        ("allow", "write"),
        ("mask", ["card"]),
        ("decode", "no"),
        ("hosts", "a.example"),
        ("hosts", ["*"]),
    ]:
        with pytest.raises(InvalidInputError, match=name):
            mounted(**{name: value})


@pytest.mark.parametrize("make", [dashboard, dashboard_wsgi])
def test_allow_argument_is_required(make, mq):
    with pytest.raises(TypeError, match="allow"):
        make(mq)


def test_cross_site_get_is_allowed_but_post_is_refused(mounted, mq):
    ask = mounted()
    foreign = [{"Sec-Fetch-Site": site} for site in ("cross-site", "same-site")]
    foreign += [{"Origin": origin} for origin in ("null", "", "http://localhost:81", "http://localhost.example")]
    for headers in foreign:
        assert [ask(headers=headers).status, ask(**pausing("mail"), headers=headers).status] == [200, 403], headers
    assert not paused(mq)


def test_refusal_of_a_post_behind_a_proxy_that_replaces_the_host_names_that_header(mounted):
    answer = mounted()(**pausing("mail"), headers={"Origin": "http://ops.example"})
    assert (answer.status, b"Host header" in answer.body) == (403, True)


def test_same_origin_post_is_allowed_also_behind_a_proxy(mounted):
    for headers in (
        {"Origin": "http://localhost"},
        {"Origin": "https://shop.example", "Sec-Fetch-Site": "same-origin"},
        {"Origin": "http://shop.example", "X-Forwarded-Host": "shop.example"},
    ):
        assert mounted()(**pausing("mail"), headers=headers).status == 303, headers


def test_hosts_option_refuses_unlisted_host_headers(mounted):
    ask = mounted(hosts=["Shop.example", "[::1]"])
    expected = {
        "shop.example:8000": 200,
        "[::1]:80": 200,
        "other.example": 403,
        "a@shop.example": 403,
        "[": 403,
        "": 403,
    }
    assert {host: ask(headers={"Host": host}).status for host in expected} == expected


def test_action_is_not_performed_for_a_non_post_truncated_or_oversized_request(mounted, mq):
    ask, request = mounted(), pausing("mail")
    ask(**request | {"method": "GET"})
    ask(**request, cut=True)
    assert ask(**request | {"method": "PUT"}).status == 405
    assert ask(**request | {"body": request["body"] + b"&" * MAX_FORM_BYTES}).status == 413
    assert not paused(mq)


def test_head_response_has_no_body(mounted):
    reply = mounted()(method="HEAD")
    assert (reply.status, reply.body) == (200, b"")


@pytest.mark.parametrize(
    ("prefix", "forwarded", "public"),
    [
        ("/küche", "", "/k%C3%BCche/"),
        ("/q", "/ops/", "/ops/q/"),
        ("/ops/q", "/ops", "/ops/q/"),
        ("/q", "//a.example", "/q/"),
    ],
)
def test_links_and_redirects_have_the_prefix(mounted, prefix, forwarded, public):
    ask = partial(mounted(), prefix=prefix, headers={"X-Forwarded-Prefix": forwarded})
    found = links(ask("")) | {ask(**pausing("mail")).headers["location"]}
    assert f"{public}static/dash.css" in found
    assert [link for link in found if not link.startswith(public)] == []


@pytest.mark.parametrize("path", ["/ops/q/workers", "/q/workers", "/workers"])
def test_asgi_request_is_routed_whether_or_not_its_path_includes_root_path(mq, path):
    reply = by_asgi(dashboard(mq, allow=anybody), path, root_path="/ops/q")
    assert reply.status == 200
    assert "/ops/q/workers" in links(reply)


@pytest.mark.parametrize(("prefix", "left_on"), [("/ops/q", ""), ("/ops/q/", "/ops/q"), ("/jobs", "")])
def test_prefix_option_works_with_mounts_that_do_not_pass_their_prefix(mounted, prefix, left_on):
    ask = mounted(prefix=prefix)
    reply = ask(f"{left_on}/jobs/")
    assert b"<title>Jobs" in reply.body
    assert f"{prefix.rstrip('/')}/static/dash.css" in links(reply)
    assert ask(f"{left_on}/static/dash.css/").status == 200


@pytest.mark.parametrize("prefix", ["queue", "//a.example", "/q?x", 1])
def test_prefix_that_is_not_a_path_raises_invalid_input_error(mounted, prefix):
    with pytest.raises(InvalidInputError, match="prefix must be the dashboard's URL path"):
        mounted(prefix=prefix)


def test_chunked_form_is_accepted_only_with_wsgi_input_terminated(mq):
    pages = dashboard_wsgi(mq, allow=anybody)

    def chunked(terminated, **more):
        def app(environ, start_response):
            return pages(environ | {"CONTENT_LENGTH": "", "wsgi.input_terminated": terminated}, start_response)

        return by_wsgi(app, **pausing("mail") | more, headers={"Transfer-Encoding": "chunked"}).status

    assert (chunked(False), chunked(True, body=b"&" * 2 * MAX_FORM_BYTES), paused(mq)) == (400, 413, False)
    assert (chunked(True), paused(mq)) == (303, True)


@pytest.mark.parametrize("field", ["text=", "text=+", "error=", "queue=+", "name=", "lane=", "state=", "job="])
def test_remove_with_a_blank_filter_returns_400_and_changes_nothing(mounted, mq, field):
    assert mounted()("/act", method="POST", body=f"do=remove&count=1&{field}".encode()).status == 400
    assert mq.inspect.jobs().count() == 1


@pytest.mark.parametrize("blank", [{"text": ""}, {"error": " "}, {"name": ""}])
def test_removing_jobs_with_a_blank_filter_via_mq_inspect_raises_invalid_input_error(mq, blank):
    with pytest.raises(InvalidInputError, match="is empty"):
        mq.inspect.jobs(**blank).remove()
    assert mq.inspect.jobs().count() == 1


def test_asgi_app_handles_lifespan_events_and_closes_websockets(mq):
    app = dashboard(mq, allow=anybody)
    sent = exchange(app, {"type": "lifespan"}, {"type": "lifespan.startup"}, {"type": "lifespan.shutdown"})
    assert [each["type"] for each in sent] == ["lifespan.startup.complete", "lifespan.shutdown.complete"]
    assert exchange(app, {"type": "websocket"}) == [{"type": "websocket.close"}]


@pytest.mark.parametrize("user", ["ada", SimpleNamespace(username="ada")])
def test_the_log_names_the_user_of_the_host_application(mq, caplog, user):
    with caplog.at_level(logging.INFO, "echomq.dashboard"):
        by_asgi(dashboard(mq, allow=anybody), **pausing("mail"), user=user)
    assert "ada at 127.0.0.1" in caplog.text


def test_static_files_are_small_gzipped_and_cached_by_etag(mounted):
    ask, total = mounted(), 0
    for file in files("echomq.dashboard").joinpath("static").iterdir():
        if not file.name.endswith(".txt"):
            path = f"/static/{file.name}"
            packed = ask(path, headers={"Accept-Encoding": "gzip, br"})
            assert gzip.decompress(packed.body) == ask(path).body == file.read_bytes()
            assert ask(path, headers={"If-None-Match": packed.headers["etag"]}).status == 304
            total += len(packed.body)
    assert 0 < total < 40_000
    assert ask("/static/../control.py").status == 404
