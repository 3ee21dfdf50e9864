"""The dashboard's permissions. It creates no table."""

from django.db import migrations, models


class Migration(migrations.Migration):
    """See Django's migration files."""

    initial = True
    operations = (
        migrations.CreateModel(
            name="Dashboard",
            fields=[("id", models.AutoField(primary_key=True, serialize=False))],
            options={
                "verbose_name_plural": "dashboard",
                "managed": False,
                "default_permissions": ("view", "change"),
                "base_manager_name": "objects",
            },
        ),
    )
