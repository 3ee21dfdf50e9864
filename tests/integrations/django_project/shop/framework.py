"""Django's own tasks, and the names of both packages that the project uses."""

from django import tasks
from django.tasks import exceptions, signals, task

__all__ = ["PACKAGES", "exceptions", "signals", "task", "tasks"]

PACKAGES = ["django.tasks", "django_tasks"]
