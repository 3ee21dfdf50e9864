"""Without its library, a monitoring module names the extra to install."""

from __future__ import annotations

import sys
from importlib import import_module

import pytest


@pytest.mark.parametrize(
    ("extra", "library"),
    [("prometheus", "prometheus_client"), ("opentelemetry", "opentelemetry"), ("sentry", "sentry_sdk")],
)
def test_the_missing_extra_is_named(extra: str, library: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, library, None)
    for module in (f"echomq.{extra}", f"echomq.integrations.{extra}"):
        monkeypatch.delitem(sys.modules, module, raising=False)
    with pytest.raises(ImportError, match=rf"pip install 'echomq\[{extra}\]'"):
        import_module(f"echomq.{extra}")
