"""Makes the dashboard's pages wait for all their data.

A page normally responds quickly with the data that it has so far, which on a busy machine may be none. Every test
therefore lifts the time limits. A test of a timeout shortens the relevant limit and delays the read itself.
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
