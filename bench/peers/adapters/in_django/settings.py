"""The settings of the project. The adapter names the backend of `django.tasks`, if it has one."""

from __future__ import annotations

import os

from handler import URL

from adapters.in_django import DATABASE, OPTIONS

SECRET_KEY = "bench"
# Without a lasting connection the database backend would connect anew for each task.
DATABASES = {"default": {**DATABASE, "CONN_MAX_AGE": 600, "CONN_HEALTH_CHECKS": True}}
BACKENDS = {
    "echomq.django": {"BACKEND": "echomq.django.Backend", "OPTIONS": {"url": URL, **OPTIONS}},
    "django_tasks_db": {"BACKEND": "django_tasks_db.DatabaseBackend"},
    "django_vtasks": {"BACKEND": "django_vtasks.backends.valkey.ValkeyTaskBackend", "OPTIONS": {"BROKER_URL": URL}},
}

if app := os.environ["BENCH_DJANGO_APP"]:
    INSTALLED_APPS = [app, "adapters.in_django"]
    TASKS = {"default": BACKENDS[app]}
