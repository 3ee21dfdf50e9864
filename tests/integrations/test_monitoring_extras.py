"""Without its library, a monitoring module names the extra to install."""

from __future__ import annotations

import sys
from importlib import import_module

import pytest


@pytest.mark.parametrize(
    ("extra", "library", "package"),
    [
        ("prometheus", "prometheus_client", "prometheus-client"),
        ("opentelemetry", "opentelemetry", "opentelemetry-api"),
        ("sentry", "sentry_sdk", "sentry-sdk"),
    ],
)
def test_import_error_names_the_package_to_install(
    extra: str, library: str, package: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, library, None)
    for module in (f"echomq.{extra}", f"echomq.integrations.{extra}"):
        monkeypatch.delitem(sys.modules, module, raising=False)
    with pytest.raises(ImportError, match=f"pip install {package}$"):
        import_module(f"echomq.{extra}")
