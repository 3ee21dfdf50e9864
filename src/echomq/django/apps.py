"""The Django app, with the label `echomq`."""

from __future__ import annotations

import sys
from importlib import import_module

from django.apps import AppConfig, apps
from django.core import checks
from django.utils.module_loading import autodiscover_modules


class Config(AppConfig):
    """Loads the project's tasks and jobs, so that every process knows them all."""

    name = "echomq.django"
    label = "echomq"
    verbose_name = "EchoMQ"

    def ready(self) -> None:
        from echomq.django._app import ALIAS, OPTIONS, mq
        from echomq.django._backend import adopt_tasks
        from echomq.django._checks import check_connections
        from echomq.django._outbox import turn_on

        if OPTIONS.outbox:
            turn_on()
        checks.register(check_connections, "echomq")
        autodiscover_modules("tasks")
        modules = [sys.modules.get(f"{app.name}.tasks") for app in apps.get_app_configs()]
        for module in filter(None, [*modules, *map(import_module, mq.imports)]):
            if ALIAS is not None:
                adopt_tasks(vars(module))
