import os
from importlib import import_module

from django.test import TestCase, TransactionTestCase
from shop import tasks
from shop.framework import PACKAGES

from echomq.django import mq


class OnServer:
    def setUp(self):
        self.enterContext(mq.testing(os.environ["SERVER"]))
        tasks.ran.clear()

    def heard(self, package=PACKAGES[0]):
        """Return a list that gets each signal's name and its result's status."""
        heard = []
        for name in ("enqueued", "started", "finished"):

            def receive(task_result, name=name, **_):
                heard.append(f"{name} {task_result.status}")

            signal = getattr(import_module(f"{package}.signals"), f"task_{name}")
            signal.connect(receive, weak=False)
            self.addCleanup(signal.disconnect, receive)
        return heard


class InTransaction(OnServer, TestCase):
    pass


class Committing(OnServer, TransactionTestCase):
    available_apps = ("django.contrib.contenttypes", "django.contrib.auth", "echomq.django", "shop")


def refreshed(result):
    result.refresh()
    return result
