from django.db import migrations, models


class Migration(migrations.Migration):
    initial = True
    operations = (
        migrations.CreateModel(
            name="Order",
            fields=[
                ("id", models.BigAutoField(auto_created=True, primary_key=True, serialize=False, verbose_name="ID")),
                ("email", models.EmailField(max_length=254)),
                (
                    "product",
                    models.CharField(choices=[("tea", "Tea"), ("cups", "Cups"), ("kettle", "A kettle")], max_length=20),
                ),
                ("placed", models.DateTimeField(auto_now_add=True)),
                ("status", models.CharField(default="placed", max_length=20)),
            ],
        ),
    )
