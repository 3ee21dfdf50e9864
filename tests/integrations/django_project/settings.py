import json
import os

SECRET_KEY, ROOT_URLCONF, STATIC_URL, TIME_ZONE = "test", "urls", "/static/", "Asia/Tokyo"
DEBUG = "DEBUG" in os.environ
INSTALLED_APPS = [f"django.contrib.{each}" for each in ("admin", "auth", "contenttypes", "sessions", "messages")]
INSTALLED_APPS += ["echomq.django", "shop"]
MIDDLEWARE = [
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.middleware.csrf.CsrfViewMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "django.contrib.messages.middleware.MessageMiddleware",
]
_PROCESSORS = [
    "django.template.context_processors.request",
    "django.contrib.auth.context_processors.auth",
    "django.contrib.messages.context_processors.messages",
]
TEMPLATES = [
    {
        "BACKEND": "django.template.backends.django.DjangoTemplates",
        "APP_DIRS": True,
        "OPTIONS": {"context_processors": _PROCESSORS},
    }
]
DATABASES = {"default": json.loads(os.environ["DATABASE"])}
TASKS = {
    "default": {
        "BACKEND": "echomq.django.Backend",
        "QUEUES": ["default", "mail", "idle"],
        "OPTIONS": {"url": os.environ["SERVER"], "imports": ["shop.elsewhere"]},
    },
    "dummy": {"BACKEND": "django_tasks.backends.dummy.DummyBackend"},
}

exec(os.environ.get("MORE_SETTINGS", ""))
