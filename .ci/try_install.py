"""Installs EchoMQ into a new environment outside the checkout, and runs the README's first job with it.

    python .ci/try_install.py WHEEL_OR_ARCHIVE_OR_GIT_URL...

It also runs the conformance suite on the embedded server, with the native module unless the wheel is the pure one.
Windows has no embedded server, so there the job runs only in eager mode.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
import tempfile
import venv
from pathlib import Path

README = Path(__file__).parent.parent / "README.md"
PRINTED_BY_THE_JOB = "to ada@example.org: It works"
EAGER_SEND = """
from tasks import mq, send
with mq.eager(raise_errors=True):
    send.enqueue("ada@example.org", subject="It works")
"""


def try_install(package: str, folder: Path) -> None:
    """Exit with the failed command's output unless `package` installs and works in `folder`."""
    scripts = folder / "venv" / ("Scripts" if os.name == "nt" else "bin")
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("ECHOMQ_", "PYTHON"))}

    def run(program: str, *arguments: str, prints: str = "") -> None:
        command = [str(scripts / program), *arguments]
        done = subprocess.run(
            command, cwd=folder, env=environment, capture_output=True, encoding="utf-8", errors="replace", check=False
        )
        if done.returncode != 0 or prints not in done.stdout:
            sys.exit(f"{command} exited with {done.returncode}, and printed:\n{done.stdout}{done.stderr}")

    venv.create(folder / "venv", with_pip=True, symlinks=os.name != "nt")
    run("python", "-m", "pip", "install", "--no-compile", package)
    first_program = re.findall(r"(?s)```python\n(.*?)```", README.read_text(encoding="utf-8"))[0]
    (folder / "tasks.py").write_text(first_program, encoding="utf-8")
    run("echomq", "worker", "--help", prints="--burst")
    run("python", "-W", "error", "-c", EAGER_SEND, prints=PRINTED_BY_THE_JOB)
    if os.name != "nt":
        run("python", "-W", "error", "tasks.py")
        run("echomq", "worker", "tasks:mq", "--burst", prints=PRINTED_BY_THE_JOB)
        run("echomq", "conformance", "--wire", "4" if package.endswith("-any.whl") else "6")


def main(packages: list[str]) -> None:
    """Try each package in a temporary folder. Deleting the folder stops its embedded server."""
    if not packages:
        sys.exit(__doc__)
    for package in packages:
        with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
            try_install(str(Path(package).resolve()) if Path(package).exists() else package, Path(folder))
        print(f"{package}: installed, and the README's job ran")


if __name__ == "__main__":
    main(sys.argv[1:])
