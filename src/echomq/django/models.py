"""The app's models."""

from __future__ import annotations

from typing import ClassVar

from django.db import models


class _NoRows(models.Manager["Dashboard"]):
    """Keeps `dumpdata` from querying a table that does not exist."""

    def get_queryset(self) -> models.QuerySet[Dashboard]:
        return super().get_queryset().none()


class Dashboard(models.Model):
    """Has no table. It gives the admin a link and two permissions."""

    id: models.AutoField[int, int] = models.AutoField(primary_key=True)
    objects: ClassVar[_NoRows] = _NoRows()

    class Meta:
        """See Django's model options."""

        managed = False
        base_manager_name = "objects"
        default_permissions = ("view", "change")
        verbose_name_plural = "dashboard"
