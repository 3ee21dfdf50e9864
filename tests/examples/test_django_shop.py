"""examples/django_shop starts by one command, takes an order, and passes its own tests."""

from __future__ import annotations

import re
import signal
from contextlib import suppress
from pathlib import Path
from urllib.parse import urlencode
from urllib.request import HTTPCookieProcessor, ProxyHandler, build_opener

import pytest

from support.examples import ROOT
from support.servers import Server, reserved_port, wait_until
from support.subprocesses import Process, python

SHOP = ROOT / "examples" / "django_shop"


@pytest.mark.slow
def test_run_script_starts_the_shop_and_an_order_gets_paid(
    server: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SHOP_DATA", str(tmp_path))
    browser = build_opener(HTTPCookieProcessor(), ProxyHandler({}))

    def page(path: str = "/", **form: str) -> str:
        with suppress(OSError), browser.open(address + path, urlencode(form).encode() or None, timeout=30) as answer:
            return answer.read().decode()
        return ""

    def submit(path: str, **form: str) -> str:
        (token,) = re.findall(r'name="csrfmiddlewaretoken" value="(\w+)"', page(path))
        return page(path, csrfmiddlewaretoken=token, **form)

    with reserved_port() as port:
        address = f"http://127.0.0.1:{port}"
        shop = Process(tmp_path, "", server, "", str(port), command=(str(SHOP / "run.py"),))
        try:
            shop.expect(f"The shop: {address}/")
            wait_until(page, what="the shop answers")
            assert "<td>ada@example.org<td>Tea" in submit("/", email="ada@example.org", product="tea")
            while shop.line() != "To ada@example.org: Thank you for your order":
                pass
            assert "<td>Tea<td>paid" in page()
            submit("/admin/login/?next=/admin/", username="admin", password="admin")
            wait_until(lambda: "shop.tasks.ship" in page("/admin/echomq/dashboard/schedules"), what="the page is read")
        finally:
            shop.signal(signal.SIGTERM)
            try:
                code = shop.wait()  # for the worker too, which holds the same pipes
            finally:
                shop.close()
                print(shop.log)
    assert code == 0


@pytest.mark.slow
def test_shop_test_suite_passes_and_imports_every_module(tmp_path: Path) -> None:
    modules = ["settings", "shop/models", "shop/tasks", "shop/views", "shop/tests", "shop/migrations/0001_initial"]
    done = python("-v", str(SHOP / "manage.py"), "test", "shop", folder=tmp_path, SHOP_DATA=str(tmp_path))
    assert done.returncode == 0, done.stderr[-5_000:]
    assert "Ran 2 tests" in done.stderr
    assert [each for each in modules if f"import '{each.replace('/', '.')}'" not in done.stderr] == []
    assert list(tmp_path.iterdir()) == [], "they have used the real database or server"
