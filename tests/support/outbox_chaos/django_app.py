"""The outbox chaos app for Django, whose tasks go through the outbox."""

import os
import sys
from contextlib import suppress
from importlib import import_module

import django
from django.conf import settings
from django.core.management import call_command
from django.db import Error, connection, transaction
from django.tasks import task

from support.outbox_chaos.common import (
    OPTIONS,
    ORDERED,
    RollbackError,
    account_of,
    fail_some,
    note,
    roll_back,
    send_forever,
)

database = {"ENGINE": "django.db.backends.postgresql", "NAME": os.environ["DATABASE"], "USER": "postgres"}
settings.configure(
    INSTALLED_APPS=["echomq.django"],
    DATABASES={"default": database | {"HOST": os.environ["PGHOST"], "CONN_MAX_AGE": None}},
    TASKS={"default": {"BACKEND": "echomq.django.Backend", "OPTIONS": OPTIONS | {"outbox": True}}},
)
django.setup()
mq, outbox = import_module("echomq.django").mq, import_module("echomq.django.outbox")


def create_tables() -> None:
    call_command("migrate", stdout=sys.stderr)


def insert(table: str, number: int) -> None:
    with connection.cursor() as cursor:
        cursor.execute(f"insert into {table} values (%s)", [number])


@task
def book(number: int) -> None:
    note("ran", number)
    with transaction.atomic():
        if outbox.once(connection, f"booked:{number}"):
            insert("effects", number)
    fail_some(number)


@task(**ORDERED)
def book_in_order(number: int, account: int) -> None:
    book.call(number)


def order(number: int) -> None:
    account = account_of(number)
    with transaction.atomic():
        with suppress(RollbackError), transaction.atomic():
            insert("orders", number)
            if account is None:
                book.enqueue(number)
            else:
                book_in_order.enqueue(number, account)
            roll_back(number, savepoint=True)
        roll_back(number, savepoint=False)


def ping() -> None:
    connection.close()
    connection.ensure_connection()


def main(place: int) -> None:
    send_forever(place, order, ping, Error)
