"""A job of recorded steps that do nothing. `work` sends and runs them, so many at a time, until it is killed.

`$BENCH_VARIANT` is `plain` or `async`, and then the URL of a PostgreSQL for a library that needs one.
"""

from __future__ import annotations

import os

KIND, _, DATABASE = os.environ.get("BENCH_VARIANT", "").partition(" ")
STEPS = 20
"""In each job."""
