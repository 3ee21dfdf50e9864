"""The app's models."""

from __future__ import annotations

from datetime import datetime
from typing import ClassVar

from django.db import models

from echomq.protocol.limits import MAX_ONCE_KEY


class _NoRows(models.Manager["Dashboard"]):
    """A manager that returns no rows, which keeps `dumpdata` from querying a table that does not exist."""

    def get_queryset(self) -> models.QuerySet[Dashboard]:
        return super().get_queryset().none()


class Dashboard(models.Model):
    """A model without a table, which gives the dashboard a link in the admin and its two permissions."""

    id: models.AutoField[int, int] = models.AutoField(primary_key=True)
    objects: ClassVar[_NoRows] = _NoRows()

    class Meta:
        """See Django's model options."""

        managed = False
        base_manager_name = "objects"
        default_permissions = ("view", "change")
        verbose_name_plural = "dashboard"


class OutboxRow(models.Model):
    """A job that has been committed and not yet sent (protocol §14)."""

    id: models.CharField[str, str] = models.CharField(max_length=14, primary_key=True)
    call: models.TextField[str, str] = models.TextField()
    added_at: models.DateTimeField[datetime, datetime] = models.DateTimeField()

    class Meta:
        """See Django's model options."""

        db_table = "echomq_outbox"
        default_permissions = ()


class OnceKey(models.Model):
    """A key that `outbox.once` has recorded."""

    key: models.CharField[str, str] = models.CharField(max_length=MAX_ONCE_KEY, primary_key=True)
    added_at: models.DateTimeField[datetime, datetime] = models.DateTimeField(db_index=True)

    class Meta:
        """See Django's model options."""

        db_table = "echomq_once"
        default_permissions = ()
