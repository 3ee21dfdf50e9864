"""The dashboard in the admin."""

import asyncio
import io
import re
from contextlib import contextmanager
from dataclasses import replace
from unittest import mock

import pytest
from django.contrib.auth.models import Permission, User
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.core.management import call_command
from django.test import Client
from shop import tasks

from cases.base import InTransaction
from echomq.django import _checks, admin, mq
from support.patient_pages import patient_pages

HOME = "/admin/echomq/dashboard/"


def visitor(*rights, staff=True):
    user = User.objects.create(username=f"{rights}{staff}", is_staff=staff)
    user.user_permissions.set(Permission.objects.filter(codename__in=[f"{each}_dashboard" for each in rights]))
    client = Client(enforce_csrf_checks=True)
    client.force_login(user)
    return client


def pauses(client, site="same-origin"):
    address = f"{HOME}act?do=pause-queue&queue={mq.default_queue}"
    client.post(address, "a=1", "application/x-www-form-urlencoded", headers={"Sec-Fetch-Site": site})
    return mq.queue("default").info().paused


def stars(name, value):
    return "****"


@contextmanager
def masked_by(mask):
    """A process reads its settings once, so they are changed where they were read to."""
    options = replace(admin.OPTIONS, mask=mask)
    admin._control.cache_clear()
    try:
        with mock.patch.object(admin, "OPTIONS", options), mock.patch.object(_checks, "OPTIONS", options):
            yield
    finally:
        admin._control.cache_clear()


class Dashboard(InTransaction):
    def setUp(self):
        super().setUp()
        self.enterContext(patient_pages())

    def test_dashboard_requires_a_staff_user_with_a_permission(self):
        for client, status in [(Client(), 302), (visitor("view", "change", staff=False), 302), (visitor(), 403)]:
            assert {client.get(HOME + page).status_code for page in ("", "jobs", "static/dash.css")} == {status}
            assert not pauses(client)
            assert HOME not in client.get("/admin/").text

    def test_view_permission_allows_reading_but_not_actions(self):
        reader, job = visitor("view"), tasks.query.enqueue()
        assert HOME in reader.get("/admin/").text
        assert job.id in reader.get(f"{HOME}job", {"queue": job.queue, "id": job.id}).text
        links = set(re.findall(r'(?:href|src)="(/[^"?#]*)"', reader.get(HOME).text))
        assert f"{HOME}static/dash.css" in links
        assert {reader.get(link).status_code for link in links} == {200}
        assert not pauses(reader)

    def test_change_permission_allows_actions_but_not_cross_site_posts(self):
        writer = visitor("change")
        assert not pauses(writer, "cross-site")
        assert pauses(writer)

    def test_queue_and_schedule_pages_offer_actions_only_with_change_permission(self):
        tasks.query.cron("0 3 * * *", name="nightly").register()
        reader, writer = visitor("view"), visitor("change")
        for page in ("queue-info", "schedule-info?name=nightly"):
            assert [f'action="{HOME}a' in each.get(HOME + page).text for each in (reader, writer)] == [False, True]
        address = f"{HOME}act?do=set-queue&queue={mq.default_queue}&setting=ceiling"
        for client, ceiling in ((reader, None), (writer, 3)):
            client.post(
                address, "value=3", "application/x-www-form-urlencoded", headers={"Sec-Fetch-Site": "same-origin"}
            )
            assert mq.queue("default").info().ceiling == ceiling

    def test_action_log_identifies_the_user_by_username_field(self):
        writer = visitor("change")
        User.objects.update(email="ada@example.org")
        with mock.patch.object(User, "USERNAME_FIELD", "email"), self.assertLogs("echomq.dashboard") as logged:
            pauses(writer)
        assert "ada@example.org" in logged.output[0]

    def test_every_page_links_back_to_the_admin(self):
        reader = visitor("view")
        for page in ("", "failures"):
            assert '"/admin/">Back to the admin<' in reader.get(HOME + page).text

    def test_mask_hides_arguments_and_an_invalid_mask_raises_improperly_configured(self):
        reader = visitor("view")
        with self.captureOnCommitCallbacks(execute=True):
            job = tasks.echo.enqueue("4242 4242")
        address = f"{HOME}job?queue={mq.default_queue}&id={job.id}"
        assert "4242 4242" in reader.get(address).text
        for mask in (stars, f"{__name__}.stars"):
            with masked_by(mask):
                assert checks.run_checks(tags=["echomq"]) == []
                page = reader.get(address).text
            assert ("4242 4242" in page, "****" in page) == (False, True)
        for mask in ("shop.nowhere.mask", "shop.tasks.nothing", "stars", "", True, lambda value: value, asyncio.sleep):
            with masked_by(mask), pytest.raises(ImproperlyConfigured, match=r"TASKS\['default'\]: .*mask"):
                reader.get(address)
            with masked_by(mask):
                assert [each.id for each in checks.run_checks(tags=["echomq"])] == ["echomq.E002"]

    def test_links_include_the_script_name_prefix(self):
        assert f'"/shop{HOME}static/dash.css' in visitor("view").get(f"{HOME}jobs", SCRIPT_NAME="/shop").text

    async def test_dashboard_handles_non_ascii_queries_under_asgi(self):
        await self.async_client.aforce_login(await User.objects.acreate(is_staff=True, is_superuser=True))
        assert "größe" in (await self.async_client.get(f"{HOME}jobs", {"name": "größe"})).text

    def test_dashboard_model_does_not_break_makemigrations_or_dumpdata(self):
        call_command("makemigrations", "echomq", check=True, dry_run=True, verbosity=0)
        for everything in (False, True):
            call_command("dumpdata", "echomq.Dashboard", all=everything, stdout=(out := io.StringIO()))
            assert out.getvalue().strip() == "[]"
