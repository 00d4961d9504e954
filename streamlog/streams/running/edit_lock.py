"""The lock that lets one process at a time change an application or a query. It is a consumer group of its own."""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final

from streamlog.client.cancellation import check_cancelled
from streamlog.client.consuming.consumer import engine_of
from streamlog.client.services.internals import runtime_of
from streamlog.errors import AuthorizationError, StreamlogError
from streamlog.record import TopicPartition
from streamlog.streams.running.replay import REBUILD_SUFFIX
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.streams.running.runnable import RunnableProgram

ASSIGNMENT_SECONDS: Final = 0.01
EXPIRY_CHECK_MS: Final = 50
HOLD_MS_MAX: Final = 86_400_000


@contextmanager
def rebuild_lock(program: RunnableProgram, cluster: Cluster) -> Iterator[None]:
    """Hold the lock for computing an application's stores and outputs again."""
    name, timeout_ms = program.name, program.options.session_timeout_ms
    with group_lock(cluster, f"{name}{REBUILD_SUFFIX}-lock", min(program.topology.inputs), timeout_ms):
        await_killed_rebuild(cluster, name, timeout_ms)
        yield


def await_killed_rebuild(cluster: Cluster, application: str, session_timeout_ms: int) -> None:
    """Wait until a rebuild that was killed has left its group, which can be later than its lock expires."""
    group, waiter = cluster.consumer_group(application + REBUILD_SUFFIX), runtime_of(cluster).waiter()
    with suppress(AuthorizationError):
        for _ in range(session_timeout_ms // EXPIRY_CHECK_MS):
            if not group.members():
                return
            waiter.wait(EXPIRY_CHECK_MS)


@contextmanager
def group_lock(cluster: Cluster, group: str, topic: str, session_timeout_ms: int) -> Iterator[None]:
    """Hold the first partition of a topic in a group.

    The holder does not poll, so the group cannot give the partition to another member until the holder leaves or dies.
    """
    member = cluster.consumer(
        group_id=group,
        enable_auto_commit=False,
        auto_offset_reset="latest",
        max_poll_interval_ms=HOLD_MS_MAX,
        session_timeout_ms=session_timeout_ms,
    )
    try:
        engine_of(member).is_internal = True
        with suppress(AuthorizationError):  # a client that may not use the group works without the lock
            member.subscribe([topic])
            while TopicPartition(topic, 0) not in member.assignment:
                check_cancelled()
                member.poll_columns(ASSIGNMENT_SECONDS, fields=())
        yield
    finally:
        member.close()
        with suppress(StreamlogError):  # it is not empty if another process waits
            cluster.consumer_group(group).delete()
