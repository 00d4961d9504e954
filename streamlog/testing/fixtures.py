"""The implementation of the `pytest_streamlog` fixtures: a fresh cluster per test, and leak detection.

    marker options --> open(":memory:") --> the test --> fail if anything is left open --> close

The plugin is a separate top-level module, so that a run without these fixtures does not import streamlog.
"""

from __future__ import annotations

import re
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import cached_property
from typing import TYPE_CHECKING, Any, Final
from zlib import crc32

from streamlog.backends.local.admin import brokers_of
from streamlog.backends.local.opening import open_cluster
from streamlog.backends.local.share_groups import LocalShareGroups
from streamlog.client.cluster.cluster import Cluster
from streamlog.client.cluster.internals import closed_with
from streamlog.client.cluster.queue_reports import COUNTS, queue_names, queue_reports
from streamlog.client.cluster.registry import registry
from streamlog.client.cluster.schemas import remote_registry, with_registry
from streamlog.client.consuming.consumer import engine_of
from streamlog.client.queues.share_consumer import ShareConsumer
from streamlog.errors import ConfigError, StreamlogError, UnsupportedOperationError
from streamlog.errors.wording import closest, plural
from streamlog.runtime import current_frames
from streamlog.testing.observing import observing

if TYPE_CHECKING:
    from types import FrameType

    from streamlog.client.groups.consumer_group import ConsumerGroup, GroupMember
    from streamlog.testing.moving_clock import MovingClock
    from streamlog.testing.request_faults import Faults

THREAD_EXIT_S: Final = 1.0
"""Time to wait for a thread to exit before reporting it as leaked."""
DISCONNECT_POLLS: Final = 100
DISCONNECT_POLL_S: Final = 0.01
NAME_CHARACTERS_MAX: Final = 100
QUEUES_MS: Final = 2_000
RECORDS_SHOWN: Final = 3
PARTITIONS_SHOWN: Final = 16


@contextmanager
def fresh_cluster(options: dict[str, Any], clock: MovingClock, seed: int) -> Iterator[Cluster]:
    """Open an in-memory cluster for one test, with the options of its marker."""
    given = {"sync": "off", **options}
    given.pop("leaks", None)
    cluster = open_cluster(":memory:", runtime=clock.runtime(seed), **given)
    assert isinstance(cluster, Cluster)
    with cluster:
        yield cluster


@contextmanager
def served_registry(cluster: Cluster, is_on_kafka: bool) -> Iterator[str]:
    """Serve a test cluster's schema registry, and yield its URL.

    Apache Kafka has no registry, so such a cluster is connected to that of a new in-memory cluster.
    """
    with ExitStack() as stack:
        host = stack.enter_context(open_cluster(":memory:", sync="off")) if is_on_kafka else cluster
        url = stack.enter_context(host.schemas.listen(port=0)).url
        if is_on_kafka:
            with_registry(cluster, remote_registry({"schema_registry_url": url}))
        yield url


class SharedCluster:
    """An in-memory cluster for several tests. Its servers start on first use, and stop when it is closed.

    Attributes:
        cluster: The cluster.
    """

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster

    @cached_property
    def kafka_bootstrap(self) -> str:
        """The `bootstrap.servers` address for Kafka clients."""
        return self.cluster.listen().bootstrap_servers

    @cached_property
    def schema_registry_url(self) -> str:
        """The URL of the schema registry."""
        return self.cluster.schemas.listen(port=0).url


@contextmanager
def shared_cluster(node: Any, seed: int) -> Iterator[SharedCluster]:
    """Open the cluster of a module or a session, with the options of its markers."""
    from streamlog.testing.moving_clock import MovingClock

    with fresh_cluster(marked_options(node), MovingClock(), seed_of(seed, node.nodeid)) as cluster:
        yield SharedCluster(cluster)


def marked_options(node: Any) -> dict[str, Any]:
    """Merge the options of a test's `streamlog` markers; the closest marker wins. Raises ConfigError."""
    options: dict[str, Any] = {}
    for marker in node.iter_markers("streamlog"):
        if marker.args:
            raise ConfigError(
                f"invalid marker @pytest.mark.streamlog{marker.args!r}: expected keyword arguments, "
                "as in @pytest.mark.streamlog(brokers=3)",
                option="streamlog",
                value=marker.args,
                allowed="keyword arguments",
            )
        options = {**marker.kwargs, **options}
    return options


def seed_of(base: int, node_id: str) -> int:
    """Return a test's seed, which does not depend on the test order or on the process that runs it."""
    return crc32(f"{base} {node_id}".encode())


def topic_name(test: str) -> str:
    """Derive a valid topic name from a test's name."""
    return re.sub(r"[^A-Za-z0-9._-]+", "-", test).strip("-.")[:NAME_CHARACTERS_MAX] or "topic"


def unused_fault_warnings(faults: Faults, cluster: Cluster) -> Iterator[str]:
    """Yield a warning for each fault that matched no request. It is probably unnecessary or misspelled.

    This is known only at the end of the test, since a topic may be created after its fault.
    """
    topics = brokers_of(cluster).topics
    for fault in faults.rules:
        if fault.met:
            continue
        message = f"{fault!r}: no request in this test matched this fault"
        if fault.topic is not None and fault.topic not in topics:
            near = closest(fault.topic, topics)
            message += f", and topic {fault.topic!r} does not exist" + (
                f"; did you mean {near!r}?" if near else ""
            )
        yield message


# -- leak detection ------------------------------------------------------------------------------------------


class Leaks:
    """A record of the threads and clusters that exist before a test, used to find leaks after it."""

    def __init__(self) -> None:
        self._threads = set(threading.enumerate())
        self._clusters = set(_open_handles())

    def found(self, cluster: Cluster) -> list[str]:
        """Return a line for each consumer, cluster and thread that the test should have closed."""
        unclosed = [
            repr(consumer)
            for consumer in cluster._consumers
            if not (engine_of(consumer).is_dropped or engine_of(consumer).is_internal)
        ]
        unclosed += cluster._consumers.never_closed
        unclosed += [repr(owner) for owner in closed_with(cluster) if isinstance(owner, ShareConsumer)]
        lines = [
            f"unclosed consumer: {consumer}; use a `with` block or call close()" for consumer in unclosed
        ]
        lines += [
            f"consumer of client {member.client_id!r} is still in its group as {member.member_id}; close it"
            for group, member in _members(cluster)
            if not member.client_id.startswith("streamlog") and not _is_closed_static(cluster, group, member)
        ]
        lines += _share_clients(cluster)
        others = [
            handle for handle in _open_handles() if handle not in self._clusters and handle is not cluster
        ]
        lines += [f"unclosed cluster: {handle!r}; use a `with` block or call close()" for handle in others]
        for thread in set(threading.enumerate()) - self._threads:
            if thread is not threading.current_thread() and _runs_user_code(thread):
                thread.join(THREAD_EXIT_S)
                if thread.is_alive():
                    lines.append(
                        f"thread {thread.name!r} is still running{_location(thread)}; stop and join it"
                    )
        return lines


def _open_handles() -> list[Cluster]:
    return [handle for opened in list(registry.clusters.values()) for handle in opened.handles]


def _all_brokers_running(cluster: Cluster) -> bool:
    """Return whether all brokers are running. If not, a request could block on one that is down."""
    return all(broker.state == "running" for broker in cluster.brokers)


def _members(cluster: Cluster) -> list[tuple[str, GroupMember]]:
    try:
        if not _all_brokers_running(cluster):
            return []
        return [
            (name, member) for name in cluster.groups for member in cluster.consumer_group(name).members()
        ]
    except StreamlogError:
        return []  # the members cannot be determined


def _share_clients(cluster: Cluster) -> Iterator[str]:
    """Yield a line for each Kafka client that is still in a share group."""
    with suppress(StreamlogError):  # the members cannot be determined
        groups = LocalShareGroups(brokers_of(cluster))
        for name in queue_names(cluster, QUEUES_MS) if _all_brokers_running(cluster) else ():
            yield from (
                f"consumer of client {member.client_id!r} is still in share group {name!r}; close it"
                for member in groups.describe(name).members.values()
                if not member.incarnation
            )


def _is_closed_static(cluster: Cluster, group: str, member: GroupMember) -> bool:
    """Return whether a static member has disconnected. It stays in its group when it is closed (KIP-345)."""
    if member.group_instance_id is None:
        return False
    try:
        listeners = list(brokers_of(cluster).listeners)
    except UnsupportedOperationError:
        return True  # the connections of a remote cluster are unknown
    clients = [listener.readers.members(group).get(member.member_id) for listener in listeners]
    for _ in range(DISCONNECT_POLLS):  # the listener may not have noticed yet
        if all(client is None or client.connection.closed for client in clients):
            return True
        time.sleep(DISCONNECT_POLL_S)
    return False


def _frames(thread: threading.Thread) -> Iterator[FrameType]:
    frame = current_frames().get(thread.ident or 0)
    while frame is not None:
        yield frame
        frame = frame.f_back


def _is_user_code(path: str) -> bool:
    installed = (
        "site-packages",
        "dist-packages",
        f"python{sys.version_info[0]}.{sys.version_info[1]}/",
        "<frozen",
    )
    return not any(part in path for part in installed)


def _runs_user_code(thread: threading.Thread) -> bool:
    """Return whether a thread runs user code. Idle threads of pools and other libraries are not leaks."""
    if thread.name.startswith("streamlog-"):
        return False  # it exits when its cluster is closed
    return any(_is_user_code(frame.f_code.co_filename) for frame in _frames(thread))


def _location(thread: threading.Thread) -> str:
    for frame in _frames(thread):
        if _is_user_code(frame.f_code.co_filename) and "/streamlog/" not in frame.f_code.co_filename:
            return f" in {frame.f_code.co_name} at {frame.f_code.co_filename}:{frame.f_lineno}"
    return ""


# -- failure reports -----------------------------------------------------------------------------------------


def describe_state(cluster: Cluster) -> str:
    """Describe the topics, their last records and each group's progress for a failed test's report."""
    lines = []
    try:
        with observing():
            for name in cluster.topics:
                partitions = list(cluster.topic(name))[:PARTITIONS_SHOWN]
                spans = " ".join(f"{p.number}:{p.log_start_offset}..{p.high_watermark}" for p in partitions)
                lines.append(f"topic {name}  {spans}")
                for partition in partitions:
                    start = max(partition.log_start_offset, partition.high_watermark - RECORDS_SHOWN)
                    records = partition.read(start, RECORDS_SHOWN) if start < partition.high_watermark else []
                    lines += [f"  {record}" for record in records]
            if not _all_brokers_running(cluster):
                lines.append(f"groups are not shown because not all brokers are running: {cluster.brokers}")
                return "\n".join(lines)
            for name in cluster.groups:
                group = cluster.consumer_group(name)
                members = plural(len(group.members()), "member")
                lines.append(f"group {name}  {group.state}, {members}, {_describe_progress(group)}")
            for report in queue_reports(cluster, queue_names(cluster, QUEUES_MS), QUEUES_MS):
                counts = ", ".join(f"{name} {getattr(report, name)}" for name in COUNTS)
                lines.append(f"queue {report.queue}  {report.error or counts}")
    except StreamlogError as error:
        lines.append(f"cannot read the rest of the cluster state: {error}")
    return "\n".join(lines)


def _describe_progress(group: ConsumerGroup) -> str:
    lag = {str(tp): count for tp, count in group.lag().items()}
    lagging = {name: count for name, count in lag.items() if count}
    if lagging:
        return f"lag {lagging}"
    return f"no lag on {', '.join(lag)}" if lag else "no committed offsets"


def compare_records(left: Any, right: Any) -> list[str] | None:
    """Compare two records, or two lists of records, field by field. Return None for other values."""
    from streamlog.record import Record

    pairs = [("", left, right)]
    if isinstance(left, (list, tuple)) and isinstance(right, (list, tuple)):
        pairs = [(f"[{i}] ", first, other) for i, (first, other) in enumerate(zip(left, right, strict=False))]
    lines = [
        f"{where}{name}: {getattr(first, name)!r} != {getattr(other, name)!r}"
        for where, first, other in pairs
        if isinstance(first, Record) and isinstance(other, Record)
        for name in Record.__struct_fields__
        if getattr(first, name) != getattr(other, name)
    ]
    if not lines:
        return None
    if isinstance(left, (list, tuple)) and len(left) != len(right):
        lines.append(f"{plural(len(left), 'record')} != {plural(len(right), 'record')}")
    return ["records differ", *lines]
