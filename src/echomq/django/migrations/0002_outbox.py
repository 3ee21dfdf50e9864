"""The tables of the outbox and of `once`."""

from django.db import migrations, models


class Migration(migrations.Migration):
    """Creates the `echomq_outbox` and `echomq_once` tables."""

    dependencies = (("echomq", "0001_initial"),)
    operations = (
        migrations.CreateModel(
            name="OutboxRow",
            fields=[
                ("id", models.CharField(max_length=14, primary_key=True, serialize=False)),
                ("call", models.TextField()),
                ("added_at", models.DateTimeField()),
            ],
            options={"db_table": "echomq_outbox", "default_permissions": ()},
        ),
        migrations.CreateModel(
            name="OnceKey",
            fields=[
                ("key", models.CharField(max_length=200, primary_key=True, serialize=False)),
                ("added_at", models.DateTimeField(db_index=True)),
            ],
            options={"db_table": "echomq_once", "default_permissions": ()},
        ),
    )
