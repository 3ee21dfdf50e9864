"""The harness of `make bench` works: a tiny round on a real server, and what it makes of what it has seen."""

from __future__ import annotations

import sys
import xml.etree.ElementTree as ET
from functools import partial
from pathlib import Path

import pytest

from support.servers import chosen, find_binary

PEERS = Path(__file__).parent.parent / "bench" / "peers"


@pytest.fixture(autouse=True)
def harness(monkeypatch: pytest.MonkeyPatch) -> None:
    """Its modules can be imported, as they import each other."""
    monkeypatch.syspath_prepend(str(PEERS))


def test_a_round_sends_and_runs_every_job_once(tmp_path: Path) -> None:
    import measures
    from contestant import Contestant

    log = tmp_path / "log"
    ours = Contestant("ours", "ours", Path(sys.executable), str(find_binary(chosen())), log)
    drained = measures.drain(ours, 300, concurrency=10)
    assert (drained["lost"], drained["repeated"]) == (0, 0), log.read_text()


def test_the_everyday_job_runs_under_the_command_and_keeps_its_results(tmp_path: Path) -> None:
    import measures
    from contestant import Contestant

    log = tmp_path / "log"
    ours = Contestant("ours", "ours", Path(sys.executable), str(find_binary(chosen())), log)
    drained = measures.everyday(ours, 300, kind="async")
    assert (drained["lost"], drained["repeated"]) == (0, 0), log.read_text()
    assert drained["results"] > 200  # the last ones may still be on their way


def test_the_chart_draws_all_bars_on_one_scale_and_names_stay_text() -> None:
    from chart import BARS, bars

    picture = ET.fromstring(bars({"a <b>": {"we": 400.0, "R&D": 100.0}, "c": {"we": 200.0}}))
    _background, *drawn = picture.iterfind("{*}rect")
    assert [int(bar.attrib["width"]) for bar in drawn] == [BARS, BARS // 4, BARS // 2]
    assert {"a <b>", "R&D", "400/s"} <= {each.text for each in picture.iterfind("{*}text")}


def test_lost_and_repeated_jobs_show() -> None:
    from worker import Execution, faults

    ran = [Execution(number, 0.0) for number in (0, 1, 1, 3)]
    assert faults(ran, range(4)) == {"lost": 1, "repeated": 1}


def test_the_ratio_says_how_many_times_as_good_the_first_is() -> None:
    from report import ratio
    from rows import Line

    fast, slow = [{"it": 8.0}, {"it": 4.0}, {"it": 2.0}], [{"it": 2.0}, {"it": 1.0}, {"it": 1.0}]
    compared = partial(ratio, first=fast, other=slow)
    assert compared(Line("a rate", "it", "{}")) == 4
    assert compared(Line("a wait", "it", "{}", more=False)) == 0.25
