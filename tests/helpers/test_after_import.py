"""A function is called once a module has been imported."""

import importlib
import sys
from importlib.machinery import SourceFileLoader
from importlib.util import find_spec

import pytest

from echomq.helpers.after_import import after_import


def test_function_is_called_after_the_import_that_succeeds_and_never_causes_one(tmp_path, monkeypatch):
    monkeypatch.setattr(sys, "meta_path", [*sys.meta_path])
    monkeypatch.syspath_prepend(tmp_path)
    seen = []
    for _ in range(2):
        after_import(["sys", "awaited"], lambda module: seen.append(getattr(module, "VALUE", module.__name__)))
    assert (seen, find_spec("awaited")) == (["sys", "sys"], None)
    (tmp_path / "awaited.py").write_text("raise KeyError")
    importlib.invalidate_caches()
    assert find_spec("awaited").loader.get_filename() == str(tmp_path / "awaited.py")
    with pytest.raises(KeyError):
        importlib.import_module("awaited")
    (tmp_path / "awaited.py").write_text("VALUE = 1")
    importlib.import_module("awaited")
    module = sys.modules.pop("awaited")
    assert seen == ["sys", "sys", 1, 1]
    assert type(module.__loader__) is type(module.__spec__.loader) is SourceFileLoader
