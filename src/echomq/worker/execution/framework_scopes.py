"""Gives each job what Django and Flask give each request, such as a database connection or an app context.

Neither framework is imported unless the app has done so.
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


def framework_layers(*, has_codec: bool) -> list[Layer]:
    """Return the outermost middleware: layers for Django if it is set up, and for Flask if an app context is active.

    With a codec, a Sentry scope keeps decoded arguments out of the SDK's events, also without our middleware for it.
    """
    layers: list[Layer] = []
    if has_codec and loaded("sentry_sdk", "isolation_scope"):
        layers.append(Layer(around=import_module(_SENTRY).scope_block))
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
