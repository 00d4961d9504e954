"""`drain`, which runs the worker of a queue or consumer group in the caller's thread until nothing is due."""

from collections.abc import Callable
from contextlib import ExitStack
from contextvars import copy_context
from typing import Any, Final, overload

from streamlog.client.groups.consumer_group import ConsumerGroup, stoppable
from streamlog.client.groups.error_policy import ErrorPolicy, reject_argument
from streamlog.client.groups.worker import complete
from streamlog.client.queues.share_group import ShareGroup
from streamlog.client.services.internals import creator_of
from streamlog.testing.drain_run import DrainRun
from streamlog.testing.group_drain import GroupDrain
from streamlog.testing.observing import check_may_wait
from streamlog.testing.queue_drain import QueueDrain, QueueDrainPolicy
from streamlog.testing.write_order import observe_writes
lazy from streamlog.client.handles import Handle
lazy from streamlog.client.queues.job import Job
lazy from streamlog.client.report import Report
lazy from streamlog.record import K_co, Record, V_co

JOBS_MAX: Final = 10_000

observe_writes()  # a test imports `drain` before it enqueues its jobs


@overload
def drain(
    queue: ShareGroup[K_co, V_co, Any],
    handler: Callable[[Job[K_co, V_co]], object],
    retries: int = 0,
    *,
    max_jobs: int = JOBS_MAX,
    on_error: str | Callable[[Job[K_co, V_co], Exception], object] = "raise",
    dead_letters: str | Handle | None = None,
) -> Report: ...
@overload
def drain(
    queue: ConsumerGroup[K_co, V_co],
    handler: Callable[[Record[K_co, V_co]], object],
    retries: int = 0,
    *,
    max_jobs: int = JOBS_MAX,
    on_error: str | Callable[[Record[K_co, V_co], Exception], object] = "raise",
    dead_letters: str | Handle | None = None,
) -> Report: ...
def drain(
    queue: Any,
    handler: Callable[[Any], object],
    retries: int = 0,
    *,
    max_jobs: int = JOBS_MAX,
    on_error: str | Callable[[Any, Exception], object] = "raise",
    dead_letters: str | Handle | None = None,
) -> Report:
    """Run the handler of a queue or consumer group in this thread until nothing is due, including what it adds.

    The handler can therefore use the test's database transaction. With any number of partitions, waiting jobs
    run in the order in which this process wrote them, followed by the scheduled jobs that are due, earliest first.
    The jobs that those add follow in the same way.

    `Retry` and `Reject` act as in `run`, but a retry is immediate unless it has `counts=False`.

    Args:
        queue: The result of `Cluster.share_group` or `Cluster.consumer_group`.
        handler: A function that takes a `Job` or a `Record`.
        retries: The number of attempts after the first. `Retry` uses one up, like any exception.
        max_jobs: The number of jobs after which the queue counts as endless. Immediate retries are not counted.
        on_error: The policy for a last attempt that fails. `"skip"` and a function act as in `run`, so a job
            goes to its queue's `dead_letters`.
        dead_letters: A topic for the jobs or records that still fail, as in `run`. The drain then continues with
            the next one. For a queue, this sets its `dead_letters` option.

    Returns:
        The report of the run, whose `records` is the number of finished jobs.

    Raises:
        Exception: By default, the error of a last attempt, except for `Retry` and `Reject` in a queue. The job
            or record remains for the next run.
        AssertionError: A job is still due after `max_jobs`, or cannot be fetched.
        ConfigError: An argument is invalid.
        IllegalStateError: The call would block a running event loop. Use `streamlog.testing.aio` there.
    """
    __tracebackhide__ = True
    check_may_wait("drain")
    with ExitStack() as stack:
        run = start_run(queue, handler, retries, max_jobs, on_error, dead_letters, stack)
        worker = (QueueDrain if isinstance(queue, ShareGroup) else GroupDrain)(run, queue, stack)
        # The copy keeps the worker's context variables out of the rest of the test.
        if (failure := copy_context().run(complete, worker.work())) is not None:
            raise failure
    return run.recorder.report()


def start_run(
    group: object,
    handler: Callable[[Any], object],
    retries: int,
    max_jobs: int,
    on_error: Any,
    dead_letters: str | Handle | None,
    stack: ExitStack,
) -> DrainRun:
    """Check the arguments of a drain, and register its run until `stack` is closed."""
    if isinstance(group, ShareGroup):
        policy: ErrorPolicy = QueueDrainPolicy(on_error, retries, dead_letters)
    elif isinstance(group, ConsumerGroup):
        policy = ErrorPolicy(on_error, retries, dead_letters=dead_letters)
    else:
        reject_argument("queue", group, "the result of cluster.share_group() or cluster.consumer_group()")
    run = DrainRun(creator_of(group), group, handler, policy, max_jobs)
    stack.enter_context(stoppable(run))
    stack.callback(run.log.flush)
    return run
