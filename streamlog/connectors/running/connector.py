"""The base class of source and sink connectors: thread, state and retries with exponential backoff.

              STANDBY                    another process runs it; see `standby.py`
                 v
    start --> RUNNING <--> PAUSED        pause, resume
                 | ^
    retriable error: RETRYING, after 0.3 s, 0.6 s, ... (indefinitely by default)
                 | other error: FAILED   restart
                 v
              STOPPED, or FINISHED: all requested data has been copied

The states follow Kafka Connect's WorkerTask and the backoff follows KIP-298. STANDBY, RETRYING and FINISHED
are specific to streamlog.
"""

from collections.abc import Callable
from contextvars import ContextVar, copy_context
from functools import partial
from typing import Any, Final

from streamlog.client.active_runs import ActiveRun
from streamlog.client.consuming.consumer import engine_of
from streamlog.client.services.internals import backend_of, runs_of, runtime_of
from streamlog.connectors.running.refusals import Refusals
from streamlog.errors import ConnectorError, IllegalStateError, InvalidProducerEpochError, ProducerFencedError
from streamlog.errors.redacting import describe_error
from streamlog.runtime import ERROR, INFO, WARNING, Logger
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.consuming.consumer import Consumer
lazy from streamlog.client.groups.thread_errors import explain_thread_error
lazy from streamlog.connectors.running.options import Options
lazy from streamlog.connectors.running.standby import Standby
lazy from streamlog.runtime import Task as ThreadTask

RUNNING = "RUNNING"
PAUSED = "PAUSED"
RETRYING = "RETRYING"
STANDBY = "STANDBY"
FAILED = "FAILED"
STOPPED = "STOPPED"
FINISHED = "FINISHED"

TOPICS_READ: Final[ContextVar[tuple[str, ...]]] = ContextVar("topics_read", default=())
"""The topics read by this thread's sink connector. The thread's log records must not be sent to them."""
IS_STOPPING: Final[ContextVar[Callable[[], bool]]] = ContextVar("is_stopping", default=lambda: False)
"""Returns whether this thread's connector was asked to stop, for sources and sinks that block."""
FAILURE_MESSAGE: Final = "connector %s has failed: %s"
STOP_MS_MAX: Final = 30_000
"""Maximum time that `stop` waits for a source or sink function to return."""


def has_assignment(consumer: Consumer) -> bool:
    """Return whether a group member has received its assignment, which may be empty.

    The group's state does not show this: it is already Stable while the assignment waits for the next poll.
    """
    membership = engine_of(consumer).membership
    return membership is not None and membership.is_settled


class Connector(ActiveRun):
    """The base class of connectors. Sources and sinks implement `_work`, which runs in their thread."""

    kind: str

    def __init__(
        self, cluster: Cluster, name: str, options: Options, subject: Any, topics: list[str]
    ) -> None:
        super().__init__(f"connector {name!r}")
        self.name = name
        self.topics = topics
        self.subject = subject
        self._state = STOPPED
        self.reports_events = True
        """False for the tasks of another connector, which reports their combined state."""
        self.records = 0
        self.error: str | None = None
        self.failure: ConnectorError | None = None
        self.is_fenced = False
        """Whether the connector failed because another worker took it over."""
        self.is_ending = False
        """Whether the connector should finish once it has copied all available data."""
        self.standby: Standby | None = None
        """Set in a shared directory, where only one worker runs the connector."""
        self.refusals = Refusals(name, options, cluster)
        self.missed = 0
        """The number of input records that were deleted before a sink read them."""
        self.dead_letters = options.errors_deadletterqueue_topic_name
        self.cluster = cluster
        self._options = options
        self._context = copy_context()
        self._runtime = runtime_of(cluster)
        self._waiter = self._runtime.waiter()
        self._log = Logger("streamlog.connectors")
        self._thread: ThreadTask | None = None
        self.is_paused = False
        self.is_stopping = False
        self._failing_since_ms = 0

    @property
    def state(self) -> str:
        return self._state

    @state.setter
    def state(self, state: str) -> None:
        before, self._state = self._state, state
        if state != before and self.reports_events:
            error = f": {self.error}" if state in (RETRYING, FAILED) else ""
            message = f"connector {self.name} is {state}{error}"
            backend_of(self.cluster).metrics.events.add("connector", message, name=self.name)

    # -- called by the worker --------------------------------------------------------------------------------

    @property
    def has_ended(self) -> bool:
        """Whether the connector's thread has exited or was never started."""
        is_ending = self.state in (FAILED, STOPPED, FINISHED)  # the thread is about to exit
        return self._thread is None or self._thread.join(STOP_MS_MAX if is_ending else 0)

    def details(self) -> dict[str, Any]:
        """Return the details that the source or sink reports, if it has a `details` method."""
        get_details = getattr(self.subject, "details", None)
        try:
            return dict(get_details()) if callable(get_details) else {}
        except Exception as error:  # the external system may be unavailable
            return {"error": describe_error(error)}

    def check_complete(self) -> None:
        """Raise `ConnectorError` if the finished run has left something out."""

    def start(self) -> None:
        """Start the connector, resuming from where the previous run stopped."""
        if not self.has_ended:
            raise IllegalStateError(f"connector {self.name!r} is still running; stop it first")
        self.is_stopping = False
        self.error = self.failure = None
        self.refusals.failed_calls = 0
        is_runner = self.standby is None or self.standby.lock.acquire()
        self.state = STANDBY if not is_runner else PAUSED if self.is_paused else RUNNING
        self._thread = self._runtime.spawn(
            f"streamlog-connect-{self.name}", partial(self._context.copy().run, self._live)
        )

    def pause(self) -> None:
        self.is_paused = True
        self._waiter.set()

    def resume(self) -> None:
        self.is_paused = False
        self._waiter.set()

    def stop(self) -> None:
        """Stop the connector after its current batch."""
        self.ask_to_stop()
        if self._thread is not None and not self._thread.join(STOP_MS_MAX):
            self._log.log(
                WARNING, "connector %s did not stop in time: its source or sink has not returned", self.name
            )

    def ask_to_end(self) -> None:
        """Let the connector finish once it has copied all available data."""
        self.is_ending = True

    def ask_to_stop(self) -> None:
        self.is_stopping = True
        self._waiter.set()

    # -- connector thread ------------------------------------------------------------------------------------

    def _work(self) -> None:
        """Copy records until the connector finishes or is stopped."""
        raise NotImplementedError

    def _live(self) -> None:
        IS_STOPPING.set(lambda: self.is_stopping)
        try:
            with runs_of(self.cluster).including(self):
                if self.state != STANDBY or self._stand_by():
                    self._work_with_retries()
            self.check_not_interrupted()
            self.state = STOPPED if self.is_stopping else PAUSED if self.is_paused else FINISHED
        except BaseException as error:
            self._fail(error)
        finally:
            self.refusals.log.flush()
            if self.standby is not None:
                self.standby.lock.release()

    def _stand_by(self) -> bool:
        """Wait until no other worker runs the connector, and return whether this one should run it."""
        assert self.standby is not None
        is_runner = self.standby.wait(
            lambda: self.is_stopping or (self.is_ending and self.is_paused), lambda: self.is_ending
        )
        if is_runner:
            self.state = PAUSED if self.is_paused else RUNNING
        return is_runner

    def _work_with_retries(self) -> None:
        while not self.is_stopping:
            try:
                self._work()
                return
            except Exception as error:
                if not self.is_stopping:
                    self._sleep(self._pause_after(error))

    def should_continue(self) -> bool:
        """Return whether to continue copying. Block while paused, unless asked to stop or finish."""
        self.refusals.log.flush_if_due()
        while self.is_paused and not self.is_stopping:
            if self.is_ending and self.is_paused:  # it may have been resumed just before it was asked to end
                return False
            self.state = PAUSED
            self._while_paused()
        if self.state == PAUSED:
            self.state = RUNNING
        return not self.is_stopping

    def _while_paused(self) -> None:
        self._waiter.wait(1000)

    def _sleep(self, ms: int) -> None:
        """Sleep for `ms` milliseconds, or until the connector is asked to stop."""
        until_ms = self._runtime.clock.monotonic_ms() + ms
        while not self.is_stopping and (left_ms := until_ms - self._runtime.clock.monotonic_ms()) > 0:
            self._waiter.wait(left_ms)

    def succeed(self, count: int) -> None:
        self.records += count
        if self.refusals.failed_calls:
            self.refusals.failed_calls = 0
            self.error = None
            self.state = RUNNING
            self._log.log(INFO, "connector %s has recovered", self.name)

    def _pause_after(self, error: Exception) -> int:
        """Return the backoff in milliseconds, or re-raise `error` if it should not be retried."""
        explain_thread_error(error)
        now_ms = self._runtime.clock.monotonic_ms()
        if not self.refusals.failed_calls:
            self._failing_since_ms = now_ms
        delay_ms = self.refusals.policy.retry_delay_ms(
            error,
            self.refusals.failed_calls + 1,
            wall_ms=self._runtime.clock.wall_ms(),
            failing_ms=now_ms - self._failing_since_ms,
            requested_ms=getattr(error, "retry_after_ms", 0),
        )
        if delay_ms is None:
            raise error
        if self.is_stopping:
            return 0
        self.refusals.failed_calls += 1
        self.error = describe_error(error)
        self.state = RETRYING
        exc_info = error if self.refusals.failed_calls == 1 else None  # one traceback per outage
        message = "connector %s will retry in %.1f s: %s"
        self._log.log(WARNING, message, self.name, delay_ms / 1000, self.error, exc_info=exc_info)
        return delay_ms

    def _fail(self, error: BaseException) -> None:
        self.error = describe_error(error)
        self.is_fenced = isinstance(error, (ProducerFencedError, InvalidProducerEpochError))
        # Keep only the traceback: the original error's message and causes may contain passwords.
        self.failure = ConnectorError(
            f"connector {self.name!r} has failed: {self.error}", connector=self.name
        ).with_traceback(error.__traceback__)
        self.state = FAILED
        self._log.log(ERROR, FAILURE_MESSAGE, self.name, self.error, exc_info=error)
