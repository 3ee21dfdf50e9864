"""Django's own tasks where it has them, else the backport."""

from importlib import import_module
from importlib.util import find_spec

PACKAGES = [name for name in ("django.tasks", "django_tasks") if find_spec(name)]
tasks, signals, exceptions = (import_module(PACKAGES[0] + each) for each in ("", ".signals", ".exceptions"))
task = tasks.task
