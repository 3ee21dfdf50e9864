"""Serves the dashboard inside the Django admin, protected by its login and by Django's permissions."""

from __future__ import annotations

from functools import cache
from typing import TYPE_CHECKING, Any

from django.contrib import admin
from django.http import HttpRequest, HttpResponse
from django.urls import URLPattern, path, reverse
from django.views.decorators.csrf import csrf_exempt

from echomq.django._app import ALIAS, OPTIONS, mq
from echomq.django._settings import loaded_mask
from echomq.django.models import Dashboard

if TYPE_CHECKING:
    from echomq.dashboard.access_control import AccessControl
    from echomq.dashboard.visitor import Access

    _ModelAdmin = admin.ModelAdmin[Dashboard]
else:
    _ModelAdmin = admin.ModelAdmin


def _allow(user: Any) -> Access:
    has = user.has_perm
    return "write" if has("echomq.change_dashboard") else "read" if has("echomq.view_dashboard") else None


@cache
def _control() -> AccessControl:
    # Imported late, because every process of the project loads this module.
    from echomq.dashboard.access_control import AccessControl

    return AccessControl(mq, _allow, mask=loaded_mask(ALIAS, OPTIONS.mask), decode=False, hosts=None, prefix=None)


@csrf_exempt  # the forms have no CSRF token; the dashboard rejects cross-site requests by their origin instead
def _view(request: HttpRequest, rest: str = "") -> HttpResponse:
    from echomq.dashboard.visitor import Headers, Visitor

    scope = {"user": str(request.user.get_username())}  # for the log of actions
    visitor = Visitor(Headers(request.headers.items()), request.META.get("REMOTE_ADDR", ""), scope)
    access, method = _allow(request.user), request.method or ""
    prefix, query = request.path.removesuffix(rest), request.GET.urlencode().encode()
    home = reverse("admin:index", current_app=request.resolver_match.namespace if request.resolver_match else None)
    answer = _control().refusal(visitor, access, method) or _control().answer(
        visitor, access, method, prefix, f"/{rest}", query, request.body, admin_url=home
    )
    return HttpResponse(answer.body, status=answer.status, headers=answer.headers)


@admin.register(Dashboard)
class DashboardAdmin(_ModelAdmin):
    """A `ModelAdmin` that serves the dashboard instead of the usual model pages."""

    def has_add_permission(self, request: HttpRequest) -> bool:  # noqa: ARG002
        return False

    def get_urls(self) -> list[URLPattern]:
        view: Any = self.admin_site.admin_view(_view, cacheable=True)  # the dashboard sets its own cache headers
        return [path("", view, name="echomq_dashboard_changelist"), path("<path:rest>", view)]
