"""`EchoMQ`, the entry point of an application: an `App` plus the methods for tests.

Those methods import their helpers on first use, so a program that only sends jobs never loads a worker.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from datetime import timedelta
from typing import TYPE_CHECKING, Final, Literal, overload

from echomq.app import migration_hints
from echomq.app.app import App
from echomq.app.errors import NotTestingError
from echomq.app.time_arguments import Seconds
from echomq.identity.errors import InvalidInputError
from echomq.protocol.validation import flag

if TYPE_CHECKING:
    from datetime import datetime

    from echomq.testing.clock import Clock
    from echomq.testing.drain import Drained
    from echomq.testing.eager_mode import Eager
    from echomq.testing.enqueued import Enqueued, JobSelector
    from echomq.testing.mode import Trial
    from echomq.testing.server_mode import ServerTrial
    from echomq.testing.throwaway_server import Throwaway

TIMEOUT: Final = timedelta(seconds=60)
"""The default timeout of a drain."""
WITHIN: Final = timedelta(seconds=1)
"""The default tolerance when asserting a job's due time."""
CONCURRENCY: Final = 10


class EchoMQ(App):
    """An application: its jobs, and the server that stores them.

    It connects on first use, and works from any thread, event loop or forked child. A duration is a number of seconds
    or a `timedelta`.

    Args:
        url: The server, such as `"valkey://localhost:6379/0"`. Default: `$ECHOMQ_URL`, or else the embedded server.
            TLS and its options go in the URL, as in `"rediss://host:6379/0?ssl_ca_certs=ca.pem"`.
            `help("echomq.wire.url")` lists all forms and options.
        default_queue: The queue for jobs that do not specify a queue.
        queues: More queues for the app's workers to serve, besides those of its jobs.
        prefix: Goes before every queue name, so that apps can share a server: `"staging"` turns `mail` into
            `staging:mail`.
        imports: The modules that define the app's other jobs. Workers, `echomq send`, `drain()` and `eager()` import
            them first.
        max_attempts: How many times a job may fail before it is dead. This and the next five are defaults for the
            options of `@mq.job`, and a job's own option overrides them. Default: 13. If `backoff` is a list, enough to
            use every delay, and at least 3.
        backoff: The delay before each retry. Default: one second, doubling each time up to an hour.
        timeout: How long one attempt may take. Default: no limit.
        result_ttl: How long a result is kept. Default: one hour.
        keep_info: Whether completed jobs keep their arguments and times, and can be listed. Default: False.
        on_dead: The full name of a job, such as `"tasks.alert"`. It runs with a `Failure` when a job without its own
            `on_dead` dies, unless it was cancelled.
        tz: The time zone for schedules that do not specify one, such as `"Europe/Berlin"`. Default: UTC.
        schedules: With False, the app's workers neither register nor fire schedules. Default: True, unless
            `ECHOMQ_SCHEDULES=0` is set.
        middleware: The middleware to run around each job, the outermost first.
        max_payload: The size limit of an encoded job or result, in bytes. Default: 1 MiB.
        codec: A `Codec` that compresses or encrypts arguments, results and the values of steps. If you give several,
            the first encodes and all can decode.
        events: Whether senders and workers publish events for `echomq.events`. Each costs one more server command.
        history: Whether workers record rates and times for `mq.inspect.history()`.
        password: Replaces the password in the URL. A function is called for each new connection, and returns a password
            or `(user, password)`.
        patience: How long calls keep retrying after the server has become unreachable. With 0, or if the server has
            never answered, they fail at once. `math.inf` means no limit. Default: 10 seconds.
        replicas: A send waits for every replica that keeps up, and for at least this many. If fewer confirm it, it
            raises `ReplicationError`. With 0, nothing waits. Default: the URL's `?replicas=`, or else no minimum.
        wire: `4` uses only Lua scripts, `6` requires the native module, and `"auto"` uses the module if the server has
            it. Default: the URL's `?wire=`, or else `"auto"`.
        fence: The version string that the server's data must have. Change it only to share a server with another
            implementation of the protocol. Default: `"echomq:4.0.0"`.
        embedded: False makes it an error to connect without a URL, as `ECHOMQ_EMBEDDED=0` does. True allows the
            embedded server without a notice, also on a hosting platform.
        home: The folder of the embedded server. Default: `$ECHOMQ_HOME`, or else `.echomq` in the project.
        durable: Whether the embedded server has each write on disk before it confirms it. True also selects that
            server, and changes a running one. False counts only if this app starts it. Default: it does, except on
            macOS.

    Raises:
        InvalidInputError: A URL, name or number is invalid.

    Example:
        ```python
        from echomq import EchoMQ

        mq = EchoMQ(prefix="shop", tz="Europe/Berlin", timeout=60)
        ```
    """

    @overload
    def testing(self, url: str | Throwaway | None = None) -> ServerTrial: ...

    @overload
    def testing(self, url: None = None, *, eager: Literal[True]) -> Eager: ...

    def testing(self, url: str | Throwaway | None = None, *, eager: bool = False) -> ServerTrial | Eager:
        """Point the app at a test server for the length of a `with` or `async with` block.

        The switch applies to every thread and event loop in the process. No job runs until you drain.

        Args:
            url: The server. Default: `$ECHOMQ_TEST_URL`. If that is unset, a real server is started in a temporary
                folder, and removed afterwards. With a URL, the app's queues get the prefix `test-<random>:` and are
                deleted afterwards; nothing else on that server is touched. A `Throwaway` is a server that tests share,
                and is emptied after each test.
            eager: Use no server, as `mq.eager()` does.

        Raises:
            ConnectError: The server cannot be started or reached.

        Example:
            ```python
            from tasks import mq, send

            with mq.testing():
                send.after(hours=1).enqueue("ada@example.org")
                mq.assert_enqueued(send, "ada@example.org", queue="mail")
                mq.clock.advance(hours=1)
                assert mq.drain_blocking(raise_errors=True).completed == 1
            ```
        """
        from echomq.testing.server_mode import ServerTrial

        if not flag("eager", eager):
            return ServerTrial(self, url)
        if url is not None:
            raise InvalidInputError(
                "testing() takes either a server or eager=True, not both, because eager mode uses no server"
            )
        return self.eager()

    def eager(self, *, raise_errors: bool = False) -> Eager:
        """Run each job as soon as it is sent, without a server, for the length of a `with` or `async with` block.

        Arguments are encoded and decoded as for a worker, and the job's handle has the result. Delays are skipped, so a
        failed job uses its retries at once. Features that need a server, such as schedules, `gather` and `receive`,
        raise `EagerError`.

        Args:
            raise_errors: Make `enqueue` raise the job's final error.
        """
        from echomq.app.app_loader import load_imports
        from echomq.testing.eager_mode import Eager

        load_imports(self)
        return Eager(self, raise_errors=raise_errors)

    @property
    def clock(self) -> Clock:
        """The test's clock, for fast-forwarding scheduled jobs and schedules: `mq.clock.advance(hours=1)`."""
        return self._running_test("mq.clock").clock

    async def drain(
        self,
        *,
        queues: Iterable[str] | None = None,
        retries: bool = False,
        schedules: bool = False,
        raise_errors: bool = False,
        concurrency: int = CONCURRENCY,
        timeout: Seconds | None = TIMEOUT,  # noqa: ASYNC109  (its error reports the active jobs)
    ) -> Drained:
        """Async version of `drain_blocking`. The jobs run on the caller's event loop."""
        from echomq.testing.drain import DrainOptions
        from echomq.worker.execution.django_connections import acallers_connections, draining

        test = self._running_test("mq.drain()")
        with draining(await acallers_connections(), concurrency) as at_once:
            return await test.drain(DrainOptions(queues, retries, schedules, raise_errors, at_once, timeout))

    def drain_blocking(
        self,
        *,
        queues: Iterable[str] | None = None,
        retries: bool = False,
        schedules: bool = False,
        raise_errors: bool = False,
        concurrency: int = CONCURRENCY,
        timeout: Seconds | None = TIMEOUT,
    ) -> Drained:
        """In a test, run every job that is ready or due, and the jobs that those send. Return what ran.

        A worker in this process runs them, with the app's startup hooks, middleware and dependencies. Jobs that are
        scheduled for later stay, including retries and snoozed jobs. So do jobs that a rate limit holds back: the drain
        returns without waiting for them. The blocking drains of one test share an event loop.

        Under Django, jobs with `process=True` run in threads. Inside a transaction, or with a `concurrency` of 1, jobs
        run one at a time on the caller's database connections.

        Args:
            queues: Run only the jobs of these queues. Default: all of the test's queues.
            retries: Retry the jobs that fail in this drain at once, until they complete or are dead.
            schedules: First register the schedules that `@mq.job` declares, as a starting worker does.
            raise_errors: Raise the jobs' errors at the end: a single one directly, several as an `ExceptionGroup`.
            concurrency: How many jobs run at once. With 1, they run in the order in which they are claimed.
                Default: 10.
            timeout: How long the drain may take, or None for no limit. Default: 60 seconds.

        Raises:
            DrainTimeoutError: The time is over. The running jobs were handed back.
            NotTestingError: It was called outside `mq.testing()`.
        """
        from echomq.testing.drain import DrainOptions
        from echomq.worker.execution.django_connections import callers_connections, draining

        try:
            asyncio.get_running_loop()
        except RuntimeError:
            pass
        else:
            raise InvalidInputError("drain_blocking() would block the running event loop: use await mq.drain() instead")
        test = self._running_test("mq.drain()")
        with draining(callers_connections(), concurrency) as at_once:
            return test.internal_drain_blocking(
                DrainOptions(queues, retries, schedules, raise_errors, at_once, timeout)
            )

    def enqueued(self, what: JobSelector | None = None) -> list[Enqueued]:
        """In a test, return the waiting jobs in the order they were sent, optionally only those matching `what`.

        They are read from the server, and include jobs that are pending, in lanes, scheduled or awaiting children, but
        not active, completed or dead ones.
        """
        from echomq.testing.enqueued import select

        test = self._running_test("mq.enqueued()")
        self.warn_on_a_loop("enqueued")
        return select(self, test.enqueued(), what)

    async def aenqueued(self, what: JobSelector | None = None) -> list[Enqueued]:
        """Async version of `enqueued`."""
        from echomq.testing.enqueued import select

        return select(self, await self._running_test("mq.aenqueued()").aenqueued(), what)

    def assert_enqueued(
        self,
        what: JobSelector,
        /,
        *args: object,
        queue: str | None = None,
        lane: str | None = None,
        at: datetime | None = None,
        within: Seconds = WITHIN,
        times: int | None = None,
    ) -> Enqueued:
        """In a test, assert that a job is waiting, and return it: `mq.assert_enqueued(send, "a@b.c", queue="mail")`.

        Args:
            what: A job, its name, or a call such as `send.s(to="a@b.c")`. A call is type-checked, and all its options
                must match too.
            *args: The arguments that the job must have, compared with defaults filled in. Omit them to match any.
            queue: The queue that the job must wait in.
            lane: The lane that the job must wait in.
            at: An aware datetime at which the job must be due.
            within: How far the due time may be from `at`. Default: one second.
            times: The exact number of matches. Default: one or more.

        Raises:
            AssertionError: No job matches. The message shows the closest waiting job, and how it differs.
        """
        __tracebackhide__ = True
        from echomq.testing.enqueued import ExpectedJob, assert_found

        expected = ExpectedJob(self, what, args, queue=queue, lane=lane, at=at, within=within)
        test = self._running_test("mq.assert_enqueued()")
        self.warn_on_a_loop("assert_enqueued")
        return assert_found(expected, test.enqueued(), times)

    async def aassert_enqueued(
        self,
        what: JobSelector,
        /,
        *args: object,
        queue: str | None = None,
        lane: str | None = None,
        at: datetime | None = None,
        within: Seconds = WITHIN,
        times: int | None = None,
    ) -> Enqueued:
        """Async version of `assert_enqueued`."""
        __tracebackhide__ = True
        from echomq.testing.enqueued import ExpectedJob, assert_found

        expected = ExpectedJob(self, what, args, queue=queue, lane=lane, at=at, within=within)
        return assert_found(expected, await self._running_test("mq.aassert_enqueued()").aenqueued(), times)

    def assert_not_enqueued(
        self, what: JobSelector, /, *args: object, queue: str | None = None, lane: str | None = None
    ) -> None:
        """In a test, assert that no matching job is waiting. The arguments are those of `assert_enqueued`."""
        __tracebackhide__ = True
        from echomq.testing.enqueued import ExpectedJob, assert_none_found

        expected = ExpectedJob(self, what, args, queue=queue, lane=lane, within=WITHIN)
        test = self._running_test("mq.assert_not_enqueued()")
        self.warn_on_a_loop("assert_not_enqueued")
        assert_none_found(expected, test.enqueued())

    async def aassert_not_enqueued(
        self, what: JobSelector, /, *args: object, queue: str | None = None, lane: str | None = None
    ) -> None:
        """Async version of `assert_not_enqueued`."""
        __tracebackhide__ = True
        from echomq.testing.enqueued import ExpectedJob, assert_none_found

        expected = ExpectedJob(self, what, args, queue=queue, lane=lane, within=WITHIN)
        assert_none_found(expected, await self._running_test("mq.aassert_not_enqueued()").aenqueued())

    def _running_test(self, what: str) -> Trial:
        from echomq.testing.mode import Trial

        test = self._backend.test
        if not isinstance(test, Trial):  # Django's whole run has no helpers, because earlier tests have left jobs there
            raise NotTestingError(f"{what} works only in tests: use it inside `with mq.testing():`")
        return test


migration_hints.advise_on(EchoMQ, migration_hints.ON_APPS)
