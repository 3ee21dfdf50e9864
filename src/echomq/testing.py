"""The types used by `mq.testing()` and `mq.eager()` (docs/testing.md).

`with mq.testing():` starts a real server for a test. The helpers are on the app: `mq.drain()`, `mq.clock`,
`mq.enqueued()`, `mq.assert_enqueued(...)`. The pytest plugin provides fixtures for this.
"""

from echomq.app.execution.job_log import End
from echomq.app.testing.clock import Clock
from echomq.app.testing.drain import Drained, Ran
from echomq.app.testing.eager_mode import Eager
from echomq.app.testing.enqueued import Enqueued
from echomq.app.testing.mode import Trial
from echomq.app.testing.server_mode import ServerTrial
from echomq.app.testing.throwaway_server import Throwaway
from echomq.protocol.verbs.for_tests import MovedTimes

__all__ = ["Clock", "Drained", "Eager", "End", "Enqueued", "MovedTimes", "Ran", "ServerTrial", "Throwaway", "Trial"]
