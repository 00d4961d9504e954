"""The threads of `ConsumerGroup.run`. Each is a group member that runs the loop of `worker.py`.

Invariant: if one worker fails, all workers stop and commit their completed records, and the first error is
raised.
"""

from collections.abc import Callable, Mapping
from contextvars import copy_context
from functools import partial
from typing import Any
lazy import inspect

from streamlog.client.groups.worker import GroupWorker, Run, complete, unawaited_error
from streamlog.runtime.hooks.signals import stop_threads_after
lazy from streamlog.client.backend import Backend
lazy from streamlog.client.consuming.consumer import Consumer
lazy from streamlog.client.groups.batches import BatchWorker
lazy from streamlog.client.groups.consumer_group import ConsumerGroup
lazy from streamlog.client.groups.error_policy import ErrorPolicy
lazy from streamlog.client.groups.thread_errors import explain_thread_error
lazy from streamlog.client.report import Report
lazy from streamlog.client.services.letters import DeadLetters
lazy from streamlog.runtime import Task


def check_blocking(handler: object) -> None:
    """Raise ConfigError if the handler is a coroutine function, because its result would never be awaited."""
    if inspect.iscoroutinefunction(handler) or inspect.iscoroutinefunction(
        vars(type(handler)).get("__call__")
    ):
        raise unawaited_error(handler)


class GroupRun(Run):
    """One call of `ConsumerGroup.run`, with its workers."""

    to: str | None = None
    """The default output topic."""

    def __init__(
        self,
        backend: Backend,
        group: ConsumerGroup,
        handler: Callable[[Any], Any],
        workers: int,
        policy: ErrorPolicy,
        options: Mapping[str, Any],
    ) -> None:
        super().__init__(group, handler, workers, policy)
        check_blocking(handler)
        self._runtime = backend.runtime
        self._options = options
        self._first_error: BaseException | None = None
        self._consumers: dict[Consumer, dict[str, Any]] = {}
        """The members, with their options."""
        self._begun: dict[Consumer, bool] = {}
        """For each member, True if its worker has started, or False if it was cancelled before starting."""
        self._ended: dict[Consumer, None] = {}
        self._worker_ended = self._runtime.waiter()

    def report(self) -> Report:
        """Return the report of the work committed so far."""
        return self.recorder.report()

    def retry_delay_ms(self, error: Exception, attempts: int, uncounted_retries: int) -> int | None:
        explain_thread_error(error)
        return super().retry_delay_ms(error, attempts, uncounted_retries)

    def run(self, letters: DeadLetters | None) -> None:
        """Run the workers until they stop. `letters` writes the dead letters, and is closed afterwards."""
        self.letters = letters
        try:
            self._run_workers()
        finally:
            self.log.flush()
            if letters is not None:
                letters.close()

    def _run_workers(self) -> None:
        try:
            for options in self.member_options(self._options):
                self._consumers[self._new_member(options)] = options
        except BaseException:
            for consumer in self._consumers:
                consumer.close()
            raise
        members = tuple(self._consumers)
        tasks: list[Task] = []
        try:
            self._begin(members, tasks)
            self._wait_for(members, tasks)
        except BaseException as error:  # Ctrl-C in the waiting thread
            self._first_error = self._first_error or error
            self.stop()
            stop_threads_after(error, waits=False)
            self._close_idle(members)
            self._wait_for(members, tasks)
        if self._first_error is not None:
            raise self._first_error

    def _new_member(self, options: Mapping[str, Any]) -> Consumer:
        return self.group.consumer(**options)

    def _begin(self, members: tuple[Consumer, ...], tasks: list[Task]) -> None:
        for number, consumer in enumerate(members):
            work = partial(copy_context().run, self._work, consumer)
            tasks.append(self._runtime.spawn(f"streamlog-worker-{number}", work))

    def _close_idle(self, members: tuple[Consumer, ...]) -> None:
        """Close the members whose worker has not started.

        `tasks` cannot identify them: if `spawn` was interrupted, a worker may be running without being
        listed.
        """
        for consumer in members:
            if not self._begun.setdefault(consumer, False):
                consumer.close()
                self._ended[consumer] = None

    def _wait_for(self, members: tuple[Consumer, ...], tasks: list[Task]) -> None:
        while len(self._ended) < len(members):
            self._worker_ended.wait(1000)  # with a timeout: some systems cannot interrupt an unbounded wait
        for task in tasks:
            task.join()

    def stop(self) -> None:
        super().stop()
        for consumer in self._consumers.copy():
            consumer.wakeup()

    def _work(self, consumer: Consumer) -> None:
        if not self._begun.setdefault(consumer, True):
            return
        try:
            with consumer:
                self._consume(consumer)
        except BaseException as error:
            if self._first_error is None:
                self._first_error = error
            self.stop()
        finally:
            self._ended[consumer] = None
            self._worker_ended.set()

    def _consume(self, consumer: Consumer) -> None:
        worker = (BatchWorker if self.takes_batches else GroupWorker)(self)
        worker.consumer = consumer
        if (failure := complete(worker.work())) is not None:
            raise failure
