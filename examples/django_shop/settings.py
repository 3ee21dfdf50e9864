"""The shop's settings, for development. `echomq.django` in `INSTALLED_APPS` and `TASKS` are all that EchoMQ needs."""

import os
from pathlib import Path

DATA = Path(os.environ.get("SHOP_DATA", Path(__file__).parent))

INSTALLED_APPS = [
    "django.contrib.admin",
    "django.contrib.auth",
    "django.contrib.contenttypes",
    "django.contrib.messages",
    "django.contrib.sessions",
    "django.contrib.staticfiles",
    "echomq.django",
    "shop",
]

TIME_ZONE = "Europe/Berlin"

TASKS = {
    "default": {
        "BACKEND": "echomq.django.Backend",
        "QUEUES": ["default", "mail"],
        # In production: {"url": "valkey://..."}
        "OPTIONS": {} if os.environ.get("ECHOMQ_URL") else {"home": DATA / ".echomq"},
    }
}

DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.sqlite3",
        "NAME": DATA / "shop.sqlite3",
        "OPTIONS": {"transaction_mode": "IMMEDIATE"},  # the web server and the worker both write
    }
}

DEBUG = True
SECRET_KEY = "only for this example"  # noqa: S105
ROOT_URLCONF = "shop.views"
STATIC_URL = "static/"
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
MIDDLEWARE = [
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.middleware.csrf.CsrfViewMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "django.contrib.messages.middleware.MessageMiddleware",
]
TEMPLATES = [
    {
        "BACKEND": "django.template.backends.django.DjangoTemplates",
        "APP_DIRS": True,
        "OPTIONS": {
            "context_processors": [
                "django.template.context_processors.request",
                "django.contrib.auth.context_processors.auth",
                "django.contrib.messages.context_processors.messages",
            ]
        },
    }
]
