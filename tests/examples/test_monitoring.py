"""The alerts and the Grafana dashboard of examples/monitoring, with a real Prometheus that scrapes the exporter."""

from __future__ import annotations

import asyncio
import json
import os
import re
import shutil
import subprocess
import textwrap
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from itertools import product
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import pytest

from echomq import EchoMQ
from echomq.app.inspect.health import QueueProblem
from echomq.cli.commands import health
from echomq.prometheus import Collector
from echomq.runtime import Pump
from support.apps import burst
from support.examples import ROOT
from support.schedule_scenes import age_blockage
from support.servers import Server, free_port, wait_until
from support.subprocesses import Process
from support.web import over_http

FOLDER = ROOT / "examples" / "monitoring"
CASES = Path(__file__).with_name("monitoring_alerts.yml")
DASHBOARD = json.loads((FOLDER / "grafana.json").read_text())
QUERIES = {panel["title"]: target["expr"] for panel in DASHBOARD["panels"] for target in panel["targets"]}
ODD_QUEUE, ODD_NAME = 'a"b\\né', 'x"} 1\\ <b>é'


def program(name: str) -> str:
    found = shutil.which(name, path=f"{ROOT / 'build/prometheus/usr/bin'}{os.pathsep}{os.environ['PATH']}")
    return found or pytest.skip(f"{name} is not installed: `sh .ci/packages` fetches it")


def promtool(*words: str | Path, given: str = "") -> str:
    done = subprocess.run([program("promtool"), *words], input=given, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_alerts_use_only_existing_metrics_and_grafana_shows_them_all() -> None:
    def named(file: str) -> set[str]:
        return set(re.findall(r"\b(echomq_\w+?)(?:_total|_sum|_count)?\b", (FOLDER / file).read_text()))

    assert named("alerts.yml") <= named("grafana.json") == {each.name for each in Collector(EchoMQ()).describe()}


def test_every_failure_in_the_table_of_health_is_a_problem_that_the_alerts_are_tested_with() -> None:
    table = (ROOT / "docs" / "operating.md").read_text().split("| Exit code |")[1].split("\n\n")[0]
    rows = re.findall(r"^\| ([13-9]) \|.*\|(.*)\|$", table, re.MULTILINE)
    assert {name.strip(" `"): int(code) for code, name in rows} == health._CODES
    assert set(QueueProblem) - {QueueProblem.UNKNOWN_NAME, QueueProblem.NOT_LOADED} == set(health._CODES)


@pytest.mark.extra
def test_every_alert_rule_passes_its_promtool_cases() -> None:
    promtool("check", "config", FOLDER / "prometheus.yml")
    promtool("check", "rules", FOLDER / "alerts.yml")
    promtool("test", "rules", CASES)
    fired = re.findall(r"alertname: (\w+)\n +exp_alerts", CASES.read_text())
    assert set(fired) == set(re.findall(r"alert: (\w+)", (FOLDER / "alerts.yml").read_text()))


@pytest.mark.extra
def test_each_queue_problem_fires_one_alert_and_a_healthy_queue_fires_none(tmp_path: Path) -> None:
    def case(problem: QueueProblem | None) -> dict[str, object]:
        values = {f'echomq_problem{{queue="q", problem="{problem}"}}': 1} if problem else {}
        values |= {"up": 1, "echomq_up": 1, 'echomq_workers{queue="q"}': 1, 'echomq_late_seconds{queue="q"}': 90}
        firing = {"expr": 'count(ALERTS{alertstate="firing"})', "eval_time": "10m"}
        return {
            "name": str(problem),
            "interval": "1m",
            "input_series": [{"series": name, "values": f"{value}x10"} for name, value in values.items()],
            "promql_expr_test": [firing | {"exp_samples": [{"labels": "{}", "value": 1}] if problem else []}],
        }

    cases = {"rule_files": [str(FOLDER / "alerts.yml")], "tests": [case(each) for each in (None, *QueueProblem)]}
    (tmp_path / "cases.json").write_text(json.dumps(cases))
    promtool("test", "rules", tmp_path / "cases.json")


@pytest.mark.extra
def test_autoscaling_query_of_the_manual_returns_the_number_of_workers_needed(tmp_path: Path) -> None:
    trigger = (ROOT / "docs" / "deploying.md").read_text().split("minReplicaCount: 0\n")[1].split("```")[0]
    assert 'ignoreNullValues: "false"' in trigger
    assert 'threshold: "1"' in trigger
    query = textwrap.dedent(trigger.split("query: |\n")[1])

    # Each case has five minutes of scrapes, as (queue, demand, completed jobs), and the result at their end.
    still, rising = "7x20", "0+5x20"
    cases: dict[str, tuple[list[tuple[str, str, str]], float | None]] = {
        "no exporter": ([], None),
        "the exporter has just gone": ([("mail", "190x18 stale", "0+5x18 stale")], None),
        "two exporters": ([("mail", "30x20", rising)] * 2, 3),
        "one of two exporters has gone": ([("mail", "90x9 stale", "7x9 stale"), ("mail", "30x20", still)], 3),
        "idle": ([("mail", "0x20", still)], 0),
        "idle for over two minutes": ([("mail", "0x20", "0+5x10 50x9")], 0),
        "idle without a counter": ([("mail", "0x20", "_")], 0),
        "work at the first scrape": ([("mail", "_x20 25", "_x20 0")], 2.5),
        "one job": ([("mail", "1x20", still)], 0.1),
        "a worker keeps up": ([("mail", "0x20", rising)], 1),
        "a worker keeps up with a batch": ([("embed", "0x20", rising)], 1),
        "one worker is exactly full": ([("mail", "10x20", rising)], 1),
        "a batch": ([("embed", "640x20", rising)], 5),
        "several queues": ([("default", "5x20", still), ("mail", "10x20", still), ("embed", "64x20", still)], 2),
        "another deployment's queue": ([("mail", "0x20", still), ("mailing", "500x20", rising)], 0),
    }
    # The cases share one test, 15 minutes apart, because promtool is slow to set up each test.
    series, checks = [], []
    for number, (scrapes, needed) in enumerate(cases.values(), 1):
        for exporter, (queue, demand, completed) in enumerate(scrapes):
            labels = f'{{queue="{queue}", instance="{number}-{exporter}"}}'
            series.append({"series": f"echomq_demand_jobs{labels}", "values": f"_x{60 * number} {demand}"})
            series.append({"series": f"echomq_completed_total{labels}", "values": f"_x{60 * number} {completed}"})
        samples = [] if needed is None else [{"labels": "{}", "value": needed}]
        checks.append({"expr": query, "eval_time": f"{15 * number + 5}m", "exp_samples": samples})
    test = {"interval": "15s", "input_series": series, "promql_expr_test": checks}
    (tmp_path / "cases.json").write_text(json.dumps({"tests": [test]}))
    promtool("test", "rules", tmp_path / "cases.json")


@contextmanager
def scraping(exporter: str, folder: Path) -> Iterator[Callable[..., Any]]:
    """Run Prometheus with the example's configuration, only faster, and yield a function that asks its API."""
    config = (FOLDER / "prometheus.yml").read_text().replace("127.0.0.1:8378", exporter)
    config = config.replace("alerts.yml", str(FOLDER / "alerts.yml")).replace("15s", "1s")
    (folder / "prometheus.yml").write_text(config + "global:\n  evaluation_interval: 1s\n")
    address = f"127.0.0.1:{free_port()}"

    def ask(path: str, **parameters: str) -> Any:
        reply = over_http(f"http://{address}", f"/api/v1/{path}?{urlencode(parameters)}")
        assert reply.status == 200, reply.body
        return json.loads(reply.body)["data"]

    def is_ready() -> bool:
        assert prometheus.poll() is None
        try:
            return over_http(f"http://{address}", "/-/ready").status == 200
        except ConnectionError:
            return False

    flags = ["--config.file=prometheus.yml", "--storage.tsdb.path=data", f"--web.listen-address={address}"]
    with subprocess.Popen([program("prometheus"), *flags], cwd=folder) as prometheus:
        try:
            wait_until(is_ready, what="Prometheus is ready")
            yield ask
        finally:
            prometheus.kill()


async def fire_until_blocked(mq: EchoMQ, queue: str) -> None:
    async with Pump(mq.connection_factory(), queue):
        await asyncio.to_thread(age_blockage, mq, queue, "often", minutes=5)


def filled_in(query: str) -> str:
    """Put in the variables, as Grafana does when all queues are chosen."""
    return query.replace("$job", "echomq").replace("$queue", ".*").replace("$__rate_interval", "1m")


@pytest.mark.extra
def test_grafana_deaths_leave_out_cancelled_jobs(tmp_path: Path) -> None:
    per_scrape = {"cancelled": (15, 15), "mixed": (45, 15), "no-counter": (15, None)}
    series = [
        {"series": f'echomq_{name}_total{{job="echomq", queue="{queue}"}}', "values": f"1000+{step}x20"}
        for queue, steps in per_scrape.items()
        for name, step in zip(("deaths", "cancelled"), steps, strict=True)
        if step is not None
    ]
    rates = {"cancelled": 0, "mixed": 2, "no-counter": 1}
    samples = [{"labels": f'{{queue="{queue}"}}', "value": rate} for queue, rate in rates.items()]
    check = {"expr": f"round({filled_in(QUERIES['Deaths'])}, 0.5)", "eval_time": "5m", "exp_samples": samples}
    test = {"interval": "15s", "input_series": series, "promql_expr_test": [check]}
    (tmp_path / "cases.json").write_text(json.dumps({"tests": [test]}))
    promtool("test", "rules", tmp_path / "cases.json")


@pytest.mark.extra
def test_grafana_shows_a_lost_replica_in_its_first_panel_and_among_the_problems(tmp_path: Path) -> None:
    values = {'echomq_up{job="echomq"}': "1x9", 'echomq_problem{job="echomq", queue="q", problem="stuck"}': "_x8 1"}
    for primary, exporter in product("ab", "12"):
        values[f'echomq_without_replica{{job="echomq", primary="{primary}", instance="{exporter}"}}'] = "_x5 1x4"
    shown = {
        ("Health", "4m"): {"{}": 1},
        ("Health", "6m"): {"{}": 2},
        ("Health", "9m"): {"{}": 2},
        ("Problems", "4m"): {},
        ("Problems", "6m"): {'{problem="without_replica"}': 2},
        ("Problems", "9m"): {'{problem="without_replica"}': 2, '{problem="stuck"}': 1},
    }
    checks = [
        {
            "expr": filled_in(QUERIES[panel]),
            "eval_time": at,
            "exp_samples": [{"labels": labels, "value": value} for labels, value in samples.items()],
        }
        for (panel, at), samples in shown.items()
    ]
    series = [{"series": name, "values": scrapes} for name, scrapes in values.items()]
    test = {"interval": "1m", "input_series": series, "promql_expr_test": checks}
    (tmp_path / "cases.json").write_text(json.dumps({"tests": [test]}))
    promtool("test", "rules", tmp_path / "cases.json")


@pytest.mark.extra
@pytest.mark.deadline(120)
def test_every_grafana_query_returns_data(start_server: Callable[..., Server], queue: str, tmp_path: Path) -> None:
    server = start_server(options=["--maxmemory", "1gb"])
    command = ("-m", "echomq.cli", "prometheus", "--port", "0")
    with (
        EchoMQ(server.url, default_queue=ODD_QUEUE, queues=[queue, f"{queue}-blocked"]) as mq,
        closing(Process(tmp_path, "", server, queue, command=command)) as exporter,
    ):
        divide = mq.job(name=ODD_NAME, max_attempts=1)(lambda by: 1 / by)

        def work() -> None:
            divide.enqueue(1), divide.enqueue(0)
            burst(mq, queues=[ODD_QUEUE])

        def answers(query: str) -> list[Any]:
            return ask("query", query=filled_in(query))["result"]

        mq.enqueue_many([divide.options(queue=queue).s(1)] * 3 + [divide.after(hours=1).s(1)])
        work()
        divide.options(queue=f"{queue}-blocked").every(seconds=0.01, name="often", overlap="skip").register(1)
        asyncio.run(fire_until_blocked(mq, f"{queue}-blocked"))
        address = exporter.line().split("/")[2]
        promtool("check", "metrics", given=over_http(f"http://{address}", "/metrics").body.decode())
        with scraping(address, tmp_path) as ask:
            wait_until(lambda: answers("count_over_time(echomq_run_seconds_count[10m:])"), what="the first scrape")
            work()
            wait_until(lambda: answers("echomq_run_seconds_count == 4"), what="a scrape after the second runs")
            found = {title: answers(query) for title, query in QUERIES.items()}
            healthy = [each["value"][1] for each in answers(QUERIES["Health"].replace("$queue", "no such queue"))]
            choices = {}
            for variable in DASHBOARD["templating"]["list"][1:]:
                series, label = re.fullmatch(r"label_values\((.+), (\w+)\)", filled_in(variable["query"])).groups()
                choices[variable["name"]] = set(ask(f"label/{label}/values", **{"match[]": series}))
            wait_until(lambda: answers(f'ALERTS{{alertname="EchoMQNoWorker", queue="{queue}"}}'), what="one alert")
            wait_until(lambda: answers('ALERTS{alertname="EchoMQJobsDie", alertstate="firing"}'), what="another")

    assert choices == {"job": {"echomq"}, "queue": {queue, f"{queue}-blocked", ODD_QUEUE}}
    assert [title for title, series in found.items() if not series] == []
    most = {title: max(float(each["value"][1]) for each in series) for title, series in found.items()}
    right = {"Health": 2, "Pending": 4, "Active": 0, "Scheduled": 1, "Dead": 2, "Paused queues": 0, "Claimable jobs": 3}
    assert {title: most[title] for title in right} == right
    health = DASHBOARD["panels"][0]["fieldConfig"]["defaults"]
    colours = {step["value"] or 0: step["color"] for step in health["thresholds"]["steps"]}
    assert (colours, healthy) == ({0: "red", 1: "green", 2: "red"}, ["1"])
    for title in ("Oldest claimable job", "Completed jobs", "Failed attempts", "Deaths", "Mean run time"):
        assert most[title] > 0, title
    assert [each["metric"] for each in found["Mean wait"]] == [{"queue": ODD_QUEUE, "name": ODD_NAME}]
