"""The migration that adds the dashboard's permissions. It creates no table."""

from django.db import migrations, models


class Migration(migrations.Migration):
    """Creates the unmanaged `Dashboard` model, which carries the dashboard's permissions."""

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
