"""The tutorial and *How it works* do what they show, followed from an empty folder."""

from __future__ import annotations

import pytest

from support.embedded import folder
from support.manual import DOCS, follow, is_shown_as
from support.subprocesses import python


@pytest.fixture(autouse=True)
def embedded_server(monkeypatch):
    with folder("h") as home:
        monkeypatch.setenv("ECHOMQ_HOME", str(home))
        monkeypatch.delenv("ECHOMQ_URL", raising=False)
        yield


@pytest.mark.slow
@pytest.mark.deadline(180)
def test_tutorial_commands_print_the_documented_output(tmp_path, server):
    changes = {"valkey://localhost:6379/0": server.url, "dash shop:mq": "dash shop:mq --port 0"}
    typed = follow(DOCS / "tutorial.md", tmp_path, changes)
    assert (typed[0], typed[-1]) == ("python checkout.py", "echomq health")
    assert "pytest -q" in typed


@pytest.mark.slow
def test_example_on_the_how_it_works_page_lists_its_scheduled_jobs_by_due_time(tmp_path):
    assert follow(DOCS / "how-it-works.md", tmp_path) == ["python timeline.py", "echomq jobs --state scheduled"]
    listed = python("-m", "echomq", "jobs", "--state", "scheduled", folder=tmp_path).stdout
    assert listed.index("call_bank") < listed.index("remind") < listed.index("trial")


def test_tutorial_checker_fails_when_output_differs_from_the_page(tmp_path):
    page = tmp_path / "page.md"
    page.write_text("```python\n# a.py\nprint('attempt 1')\n```\n\n```console\n$ python a.py\nattempt 2\n```\n")
    with pytest.raises(AssertionError, match=r"did not print \['attempt 2'\]"):
        follow(page, tmp_path)
    assert is_shown_as("INFO JOB0TCm4jXtlVA attempt 1 done, 0.3 ms, 7 ms late", "... attempt 1 done, 1.1 ms")
