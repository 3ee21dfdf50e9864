"""A small Django shop. This one command creates its database, and starts its worker and its web server:

    python examples/django_shop/run.py [PORT]

First run `pip install '.[django]'` in the clone of EchoMQ. Jobs go to the embedded server, or to `$ECHOMQ_URL`.
Ctrl-C stops all of it.
"""

import os
import signal
import subprocess
import sys
from pathlib import Path

import django
from django.contrib.auth import get_user_model
from django.core.management import call_command

if __name__ == "__main__":
    os.environ["DJANGO_SETTINGS_MODULE"] = "settings"
    django.setup()
    call_command("migrate", verbosity=0)
    if not get_user_model().objects.exists():
        get_user_model().objects.create_superuser("admin", password="admin")  # noqa: S106  (only on this machine)

    address = f"127.0.0.1:{sys.argv[1] if len(sys.argv) > 1 else 8000}"
    print(f"The shop: http://{address}/\nIts jobs: http://{address}/admin/echomq/dashboard/ (admin, admin)", flush=True)
    command = [sys.executable, str(Path(__file__).with_name("manage.py")), "echomq_worker"]
    if sys.platform == "win32":
        with subprocess.Popen(command):  # Ctrl-C reaches it too
            call_command("runserver", address, use_reloader=False)
        sys.exit()

    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    # In a process group of its own, or Ctrl-C and the signal below would count as two, which skips the grace period.
    with subprocess.Popen(command, process_group=0) as worker:
        try:
            call_command("runserver", address, use_reloader=False)
        finally:
            worker.terminate()
