"""Django's commands for the shop, such as `python manage.py test shop` and `python manage.py echomq_worker`."""

import os

from django.core.management import execute_from_command_line

if __name__ == "__main__":
    os.environ.setdefault("DJANGO_SETTINGS_MODULE", "settings")
    execute_from_command_line()
