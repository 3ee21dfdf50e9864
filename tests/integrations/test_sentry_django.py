"""In a Django project with traces, one failure is one event in Sentry, in its trace, in either order of middleware."""

from __future__ import annotations

import json
from collections import Counter
from typing import Any, NamedTuple

import pytest
from sentry_sdk import scope

from support.servers import Server
from support.subprocesses import python

SETTINGS = """
import json, logging, os
import sentry_sdk
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from sentry_sdk.integrations.logging import LoggingIntegration
from echomq.opentelemetry import OpenTelemetry
from echomq.sentry import Sentry

class ToFile(sentry_sdk.Transport):
    def capture_envelope(self, envelope):
        if (event := envelope.get_event()) is not None:
            with open("events", "a") as file:
                file.write(json.dumps(event) + "\\n")

def current_span():
    span = trace.get_current_span().get_span_context()
    return (f"{span.trace_id:032x}", f"{span.span_id:016x}") if span.is_valid else None

trace.set_tracer_provider(TracerProvider())
sentry_sdk.init(
    transport=ToFile(), auto_enabling_integrations=False, integrations=[LoggingIntegration(event_level=logging.ERROR)]
)
if hasattr(sentry_sdk.scope, "register_external_propagation_context"):
    sentry_sdk.scope.register_external_propagation_context(current_span)  # as `OTLPIntegration` does

SECRET_KEY, USE_TZ = "test", True
INSTALLED_APPS = ["echomq.django", "shop"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}}
middleware = [Sentry(), OpenTelemetry()][:: int(os.environ["ORDER"])]
TASKS = {
    "default": {"BACKEND": "echomq.django.Backend", "OPTIONS": {"middleware": middleware}},
    "now": {"BACKEND": "django.tasks.backends.immediate.ImmediateBackend"},
}
"""

TASKS = """
import asyncio, logging, time
from django.tasks import task
from echomq import Cancel, Discard, current_job

@task
def plain(): raise ValueError
@task
async def awaited(): raise ValueError
@task(process=True)
def in_process(): raise ValueError
@task(max_attempts=2, backoff=0)
def retried(): raise ValueError
@task
def discards(): raise Discard("no such customer")
@task
def unkept(): current_job().step("thing", lambda: object())
@task
def cancels(): raise Cancel("the order is gone")
@task(timeout=3)  # it must have begun by then, and hooks count towards the timeout
async def slow_awaited(): await asyncio.Event().wait()
@task(timeout=3)
def slow_plain():
    while not current_job().cancelled: time.sleep(0.01)
@task
def logs(): logging.getLogger("shop").error("%s is out of stock", current_job().id)
@task(backend="now")
def immediate(): raise KeyError
@task
def calls_immediate(): immediate.enqueue()
"""

SENDER = """
import json, sys, django
from opentelemetry import trace
django.setup()
from shop import tasks

traces = {}
for name in sys.argv[1:]:
    with trace.get_tracer("shop").start_as_current_span("request") as span:
        getattr(tasks, name).enqueue()
    traces[name] = f"{span.get_span_context().trace_id:032x}"
print(json.dumps(traces))
"""

RAISED = ("plain", "awaited", "in_process", "retried")
IN_TRACE = (*RAISED, "discards", "unkept", "logs", "calls_immediate", "immediate")
TIMED_OUT = ("slow_awaited", "slow_plain")  # on a busy machine, perhaps before they have a span


class Reported(NamedTuple):
    events: list[dict[str, Any]]
    traces: dict[str, str]

    def of(self, name: str) -> dict[str, Any]:
        return next(each for each in self.events if name_of(each) == name)


def name_of(event: dict[str, Any]) -> str:
    return event.get("tags", {}).get("echomq.name", "immediate").removeprefix("shop.tasks.")


@pytest.fixture(scope="module", params=["1", "-1"], ids=["Sentry first", "Sentry last"])
def reported(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Reported:
    folder = tmp_path_factory.mktemp("sentry")
    (folder / "shop").mkdir()
    for name, text in {"settings.py": SETTINGS, "shop/__init__.py": "", "shop/tasks.py": TASKS}.items():
        (folder / name).write_text(text)
    with Server() as server:
        where = {"ECHOMQ_URL": server.url, "DJANGO_SETTINGS_MODULE": "settings", "ORDER": request.param}
        sender = python("-c", SENDER, *TIMED_OUT, *IN_TRACE, "cancels", folder=folder, **where)
        assert sender.returncode == 0, sender.stderr
        worker = python("-m", "django", "echomq_worker", "--burst", "--pool", "1", folder=folder, **where)
        assert worker.returncode == 0, worker.stderr
    return Reported(list(map(json.loads, (folder / "events").read_text().splitlines())), json.loads(sender.stdout))


@pytest.mark.slow
def test_each_task_failure_is_one_sentry_event_in_the_senders_trace(reported: Reported) -> None:
    assert Counter(map(name_of, reported.events)) == dict.fromkeys((*IN_TRACE, *TIMED_OUT), 1)
    for name in RAISED:
        mechanism = reported.of(name)["exception"]["values"][-1]["mechanism"]
        assert (mechanism["type"], mechanism["handled"]) == ("echomq", False), name
    from_the_log = {name_of(each): each["logger"].replace("_", ".") for each in reported.events if "logger" in each}
    assert from_the_log == {"logs": "shop", "immediate": "django.tasks", "calls_immediate": "django.tasks"}
    if hasattr(scope, "register_external_propagation_context"):  # older SDKs know no trace but their own
        found = {name: reported.of(name)["contexts"]["trace"]["trace_id"] for name in IN_TRACE}
        assert found == {name: reported.traces[name] for name in IN_TRACE}
