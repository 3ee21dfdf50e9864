"""The types used by `mq.testing()` and `mq.eager()` (docs/testing.md).

`with mq.testing():` starts a real server for a test. The helpers are on the app: `mq.drain()`, `mq.clock`,
`mq.enqueued()`, `mq.assert_enqueued(...)`. The pytest plugin provides fixtures for this.
"""

from echomq.protocol.verbs.for_tests import MovedTimes
from echomq.testing.clock import Clock
from echomq.testing.drain import Drained, Ran
from echomq.testing.eager_mode import Eager
from echomq.testing.enqueued import Enqueued
from echomq.testing.mode import Trial
from echomq.testing.server_mode import ServerTrial
from echomq.testing.throwaway_server import Throwaway
from echomq.worker.execution.job_log import End

__all__ = ["Clock", "Drained", "Eager", "End", "Enqueued", "MovedTimes", "Ran", "ServerTrial", "Throwaway", "Trial"]
