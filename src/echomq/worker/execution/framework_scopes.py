"""Gives each job what each request gets from Django, Flask and Sentry: a database connection, an app context, a scope.

None of them is imported unless the app has done so.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import partial
from importlib import import_module
from typing import Any, Final, TypeVar

from echomq.app.jobs.job_context import JobContext
from echomq.app.jobs.middleware import Layer
from echomq.helpers.loaded_modules import loaded
from echomq.worker.execution import django_connections, django_health_checks
from echomq.worker.execution.django_scope import DjangoScope

T = TypeVar("T")

_SENTRY: Final = "echomq.integrations.sentry"


def sentry_layers(*, has_codec: bool) -> list[Layer]:
    """Return the outermost middleware: a scope for each job if Sentry's SDK sends events, even without `Sentry()`.

    With a codec, the scope also keeps decoded arguments out of the events, so it is ready for a later `init()` too.
    """
    sdk = loaded("sentry_sdk", "isolation_scope", "get_client")
    if sdk is None or not (has_codec or sdk.get_client().transport):
        return []
    return [Layer(around=import_module(_SENTRY).scope_block)]


def framework_layers() -> list[Layer]:
    """Return the middleware for Django if it is set up, and for Flask if an app context is active."""
    layers: list[Layer] = []
    if django_connections.is_set_up():
        django_health_checks.check_pools()
        layers.append(Layer(around=DjangoScope()))
        layers.append(Layer(around=django_connections.in_thread, aaround=django_connections.in_task))
    flask = loaded("flask", "has_app_context", "current_app")
    if flask is not None and flask.has_app_context():
        layers.append(Layer(around=partial(_flask_context, flask.current_app.app_context)))
    return layers


def batch_call_layers() -> list[Layer]:
    """Return the middleware that wraps each call of a batch function: a Sentry scope, if that integration is in use.

    The middleware of the batch's jobs does not wrap the call.
    """
    sentry: Any = sys.modules.get(_SENTRY)
    return [] if sentry is None else [Layer(around=sentry.scope_block)]


def _flask_context(new_context: Callable[[], T], _: JobContext) -> T:
    return new_context()
