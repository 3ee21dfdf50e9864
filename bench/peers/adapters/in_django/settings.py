"""The settings of the project. The adapter names the backend of `django.tasks`, if it has one."""

from __future__ import annotations

import json
import os

from handler import URL

SECRET_KEY = "bench"
# Without a lasting connection the database backend would connect anew for each task.
DATABASES = {"default": {**json.loads(os.environ["BENCH_VARIANT"]), "CONN_MAX_AGE": 600, "CONN_HEALTH_CHECKS": True}}

if app := os.environ["BENCH_DJANGO_APP"]:
    INSTALLED_APPS = [app, "adapters.in_django"]
    TASKS = {
        "default": {"BACKEND": "echomq.django.Backend", "OPTIONS": {"url": URL}}
        if app == "echomq.django"
        else {"BACKEND": "django_tasks_db.DatabaseBackend"}
    }
