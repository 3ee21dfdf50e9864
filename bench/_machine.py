"""Names the machine that a benchmark runs on, for the pages that show its figures."""

from __future__ import annotations

import platform
import time
from pathlib import Path


def measured_on() -> str:
    """Return a sentence with today's date, the processor and the Python."""
    return f"Measured on {time.strftime('%Y-%m-%d')}: {_processor()}, Python {platform.python_version()}."


def _processor() -> str:
    """Return the processor's model, which Linux reports on x86, or else its architecture."""
    info = Path("/proc/cpuinfo")
    lines = info.read_text(encoding="utf-8").splitlines() if info.exists() else []
    return next((line.partition(":")[2].strip() for line in lines if line.startswith("model name")), platform.machine())
