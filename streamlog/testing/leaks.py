"""Find the consumers, clusters and threads that a test has left open."""

import os
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Final
lazy from types import FrameType

from streamlog.backends.local.admin import brokers_of
from streamlog.client.cluster.registry import registry
from streamlog.client.queues.share_consumer import ShareConsumer
from streamlog.client.services.internals import backend_of, components_of, is_remote, stop_queries
from streamlog.core.cluster.cluster_image import SHARE_STATE_TOPIC
from streamlog.errors import StreamlogError, UnsupportedOperationError
from streamlog.runtime import current_frames
lazy from streamlog.backends.local.share_groups import LocalShareGroups
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.groups.consumer_group import GroupMember
lazy from streamlog.client.services.queue_names import queue_names
lazy from streamlog.core.share.share_state import ShareMember
lazy from streamlog.wire.server.listener import Listener

THREAD_EXIT_S: Final = 1.0
"""Time to wait for a thread to exit before reporting it as leaked."""
DISCONNECT_POLLS: Final = 100
DISCONNECT_POLL_S: Final = 0.01
QUEUES_MS: Final = 2_000


class Leaks:
    """A record of the threads and clusters that exist before a test, used to find leaks after it."""

    def __init__(self) -> None:
        self._threads = set(threading.enumerate())
        self._clusters = set(open_handles())

    def found(self, cluster: Cluster) -> list[str]:
        """Return a line for each consumer, cluster and thread that the test should have closed."""
        stop_queries(cluster)  # they are meant to run until the cluster is closed
        lines = [
            f"unclosed consumer: {consumer}; use a `with` block or call close()"
            for consumer in _unclosed_consumers(cluster)
        ]
        lines += [
            f"consumer of client {member.client_id!r} is still in its group as {member.member_id}; close it"
            for group, member in _connected_members(cluster)
            if not _is_in_process(member) and not has_disconnected(cluster, group, member)
        ]
        lines += [
            f"consumer of client {member.client_id!r} is still in share group {group!r}; close it"
            for group, member_id, member in (share_members(cluster) if listeners_of(cluster) else ())
            if not member.incarnation and not has_left_queue(cluster, group, member_id)
        ]
        others = [
            handle for handle in open_handles() if handle not in self._clusters and handle is not cluster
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


def _unclosed_consumers(cluster: Cluster) -> Iterator[str]:
    for consumer in cluster._consumers:
        engine = cluster._consumers.engine_of(consumer)
        if not (engine.is_dropped or engine.is_internal):
            yield repr(consumer)
    yield from cluster._consumers.never_closed
    yield from map(repr, components_of(cluster).of_type(ShareConsumer))


def open_handles() -> list[Cluster]:
    return [handle for opened in list(registry.clusters.values()) for handle in opened.handles]


def listeners_of(cluster: Cluster) -> list[Listener]:
    """Return the cluster's listeners, of which there are none if the brokers run in another process."""
    try:
        return list(brokers_of(cluster).listeners)
    except UnsupportedOperationError:
        return []


def all_brokers_running(cluster: Cluster) -> bool:
    """Return whether all brokers are running. If not, a request could block on one that is down."""
    return all(broker.state == "running" for broker in cluster.brokers)


def _connected_members(cluster: Cluster) -> list[tuple[str, GroupMember]]:
    """Return the members of the groups that Kafka clients have joined. Listing all groups would be much slower."""
    names = sorted({name for listener in listeners_of(cluster) for name in listener.readers.group_ids()})
    try:
        if not names or not all_brokers_running(cluster):
            return []
        return [(name, member) for name in names for member in cluster.consumer_group(name).members()]
    except StreamlogError:
        return []  # the members cannot be determined


def share_members(cluster: Cluster) -> Iterator[tuple[str, str, ShareMember]]:
    """Yield the group, the id and the state of each member of a share group, as far as they are known."""
    if SHARE_STATE_TOPIC not in backend_of(cluster).topics or not all_brokers_running(cluster):
        return
    with suppress(StreamlogError):
        groups = LocalShareGroups(brokers_of(cluster))
        for name in queue_names(cluster, QUEUES_MS):
            yield from ((name, *member) for member in groups.describe(name).members.items())


def _is_in_process(member: GroupMember) -> bool:
    """Return whether a member is one of the open consumers of this process."""
    tracked = [handle._consumers for handle in open_handles()]
    engines = [consumers.engine_of(consumer) for consumers in tracked for consumer in consumers]
    return any(getattr(engine.membership, "member_id", None) == member.member_id for engine in engines)


def has_disconnected(cluster: Cluster, group: str, member: GroupMember) -> bool:
    """Return whether a member's client has disconnected.

    The member stays in its group until its session expires if the process was killed, or if it is static.
    """
    if is_remote(cluster):
        return True  # its connections are unknown, and the run in memory checks the same test
    listeners = list(brokers_of(cluster).listeners)
    clients = [listener.readers.members(group).get(member.member_id) for listener in listeners]
    return not _is_in_process(member) and _soon(
        lambda: all(client is None or client.connection.closed for client in clients)
    )


def has_left_queue(cluster: Cluster, group: str, member_id: str) -> bool:
    """Return whether a Kafka client has no share session. A session ends with its connection."""
    listeners = list(brokers_of(cluster).listeners)
    endpoints = [endpoint for listener in listeners for endpoint in listener.endpoints.values()]
    return _soon(lambda: all((group, member_id) not in endpoint.share_sessions for endpoint in endpoints))


def _soon(condition: Callable[[], bool]) -> bool:
    """Give the listener time to notice a closed connection."""
    for _ in range(DISCONNECT_POLLS):
        if condition():
            return True
        time.sleep(DISCONNECT_POLL_S)
    return False


def _frames(thread: threading.Thread) -> Iterator[FrameType]:
    frame = current_frames().get(thread.ident or 0)
    while frame is not None:
        yield frame
        frame = frame.f_back


def _is_user_code(path: str) -> bool:
    standard_library = os.path.dirname(threading.__file__) + os.sep
    is_installed = "site-packages" in path or "dist-packages" in path
    return not (is_installed or path.startswith((standard_library, "<frozen")))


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
