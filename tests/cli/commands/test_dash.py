"""`echomq dash` and `make dash` serve the dashboard, on loopback."""

from __future__ import annotations

import re
import signal
import socket
from base64 import b64encode
from contextlib import closing, contextmanager
from urllib.parse import urlsplit

import pytest

from echomq import EchoMQ, jobs, mint
from echomq.cli.commands.dash import _password
from support.examples import ROOT
from support.nginx import nginx
from support.servers import wait_until
from support.subprocesses import NOTING, Process
from support.web import over_http, pausing

DASH = ("-m", "echomq.cli", "dash", "--port", "0")


@pytest.fixture
def started(tmp_path, server, queue, monkeypatch):
    monkeypatch.setenv("BROWSER", "echo opened %s")
    with EchoMQ(server.url) as mq:
        mq.run(jobs.enqueue(queue, mint(), b"{}"))

    @contextmanager
    def start(*command, stop=signal.SIGINT):
        with closing(Process(tmp_path, NOTING, server, queue, command=command)) as process:
            yield process, re.search(r"http://127\.0\.0\.1:\d+/\S*", process.line())[0]
            process.signal(stop)
            assert process.wait() == 0, process.log
            assert "Traceback" not in process.log

    return start


@pytest.mark.slow
def test_read_only_dash_opens_the_browser_and_refuses_actions(started, queue):
    with started(*DASH, "--read-only", "--open") as (process, url):
        assert re.fullmatch(r"opened file://\S+/dashboard\.html", process.line())
        wait_until(lambda: queue.encode() in over_http(url).body, what="the page has its numbers")
        assert over_http(url, **pausing(queue)).status == 403


@pytest.mark.slow
def test_behind_a_bare_proxy_only_the_secret_address_is_served(started, queue, tmp_path):
    with started(*DASH) as (_, url), nginx(tmp_path, urlsplit(url).port) as proxy:
        for path in ("/", "/jobs", "/static/dash.css"):
            assert over_http(proxy, path).status == 403
        assert over_http(proxy, **pausing(queue)).status == 403
        address = proxy + urlsplit(url).path
        wait_until(lambda: queue.encode() in over_http(address).body, what="the page has its numbers")
        page = over_http(address)
    assert page.headers["referrer-policy"] == "same-origin"
    links = re.findall(r'(?:href|src|action)="([^"#?]+)', page.body.decode())
    assert {link[: len(urlsplit(url).path)] for link in links} == {urlsplit(url).path}


@pytest.mark.slow
def test_password_file_requires_login_and_actions_log_the_user(started, queue, tmp_path):
    (tmp_path / "secret").write_text("sesame\n")
    with started(*DASH, "tasks:mq", "--password-file", "secret", stop=signal.SIGTERM) as (process, url):
        assert over_http(url).status == 401
        ada = {"Authorization": f"Basic {b64encode(b'ada:sesame').decode()}"}
        wait_until(lambda: over_http(url, **pausing(queue), headers=ada).status == 303)  # 503 if the server stalls
    assert re.search(f"ada at 127.0.0.1.*{queue}", process.log)
    assert "sesame" not in process.log


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be"])
def test_byte_order_mark_is_stripped_from_the_password_file(tmp_path, encoding):
    (tmp_path / "secret").write_bytes("\ufeffsésame\r\n".encode(encoding))
    assert _password(tmp_path / "secret") == "sésame".encode()


@pytest.mark.parametrize(
    ("data", "says"),
    [
        ("sésame".encode("cp1252"), "as UTF-8"),
        ("sesame".encode("utf-16-le"), "as UTF-8"),
        ("sesame".encode("utf-32"), "as UTF-8"),
        ("".encode("utf-16"), "has 0 lines"),
        (b"x" * 20_000, "16,384"),
    ],
    ids=["cp1252", "no mark", "utf-32", "only a mark", "long"],
)
def test_non_utf8_or_oversized_password_file_exits_2(run_cli, tmp_path, monkeypatch, data, says):
    monkeypatch.setattr("echomq.dashboard.server.serving", lambda *_: pytest.fail("it would listen"))
    (tmp_path / "secret").write_bytes(data)
    result = run_cli("dash", "--password-file", str(tmp_path / "secret"))
    assert (result.code, says in result.err) == (2, True)


@pytest.mark.chaos
def test_sample_shop_program_serves_its_dashboard_and_opens_the_browser(started):
    program = f"import sys; sys.path.append({str(ROOT / 'tests')!r}); from support import shop; shop.main()"
    with started("-c", program) as (process, url):
        assert re.fullmatch(r"opened file://\S+/dashboard\.html", process.line())
        wait_until(lambda: b"webhooks" in over_http(url).body, what="the page has its numbers")


@pytest.mark.parametrize(
    ("options", "says"),
    [
        (("--host", "0.0.0.0"), "add --password-file FILE"),
        (("--host", ""), "add --password-file FILE"),
        (("--password-file", "missing"), "could not read --password-file 'missing'"),
        (("--password-file", "empty"), "has 0 lines"),
        (("--port", "70000"), "from 0 to 65535"),
        (("tasks:mq", "--fence", "x"), "omit --fence"),
    ],
)
def test_bad_options_exit_2_before_listening(run_cli, tmp_path, monkeypatch, options, says):
    monkeypatch.setattr("echomq.dashboard.server.serving", lambda *_: pytest.fail("it would listen"))
    monkeypatch.chdir(tmp_path)
    (tmp_path / "empty").write_text("\n")
    result = run_cli("dash", *options)
    assert result.code == 2
    assert says in result.err


def test_port_in_use_exits_1_with_a_hint(run_cli):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        result = run_cli("dash", "--port", str(taken.getsockname()[1]))
    assert result.code == 1
    assert "pass a different --port" in result.err
