"""Has the dashboard's pages wait for all that they read.

A page answers within a moment with what it has, which on a busy machine may be nothing yet. Every test has patient
pages; one that is about a page that does not wait shortens the limit in question, and holds up the reading itself.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from unittest import mock

from echomq.dashboard import job_listing, page_context

_LONGER_THAN_A_TEST_S = 3_600


@contextmanager
def patient_pages() -> Iterator[None]:
    """Lift every time limit of pages and of their searches, in this process."""
    with ExitStack() as stack:
        for module in (page_context, job_listing):
            limits = [name for name in vars(module) if name.endswith("_S")]
            stack.enter_context(mock.patch.multiple(module, **dict.fromkeys(limits, _LONGER_THAN_A_TEST_S)))
        yield
