"""List the share groups of a cluster with a time limit, because a request to a broker that is down can block."""

import re
import shlex
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Final
from zlib import crc32

from streamlog.client.cluster_core import backend_of, component_of, is_remote, runtime_of
from streamlog.core.cluster.cluster_image import SHARE_STATE_TOPIC
from streamlog.errors import GroupIdNotFoundError, StreamlogError, StreamlogTimeoutError
lazy from streamlog.client.services.cluster_clients import ClusterClients
lazy from streamlog.runtime import Waiter

NAMES_TIMEOUT_MS: Final = 5_000
DEAD_LETTERS: Final = "errors.deadletterqueue.topic.name"
STEM_CHARACTERS_MAX: Final = 180
"""A topic's name has at most 249 characters, and resending derives further names from this one."""


def queue_names(cluster: ClusterClients, timeout_ms: int) -> list[str]:
    """Return `ClusterClients.share_groups`. A directory that has never had one needs no request."""
    if not is_remote(cluster) and SHARE_STATE_TOPIC not in backend_of(cluster).topics:
        return []
    names = call_within(cluster, {"": lambda: cluster.share_groups}, timeout_ms)[""]
    if isinstance(names, StreamlogError):
        raise names
    return names


def reject_queue_reset(cluster: ClusterClients, group_id: str) -> None:
    """Raise GroupIdNotFoundError if offsets are about to be reset under a name that only a queue has."""
    is_queue = False
    with suppress(StreamlogError):  # an older Kafka cluster, or no permission
        is_queue = group_id in queue_names(cluster, NAMES_TIMEOUT_MS) and group_id not in cluster.groups
    if is_queue:
        raise GroupIdNotFoundError(
            f"{group_id!r} is a job queue and not a consumer group, so it has no offsets to reset; to skip its jobs, "
            f"call purge() or run `streamlog queues purge {shlex.quote(group_id)}`, and to run them again, use a "
            "queue with a new name",
            group_id=group_id,
        )


class _Overdue:
    """The results, by queue, of the calls that have exceeded their time limit. Each is empty until it ends."""

    def __init__(self, cluster: ClusterClients) -> None:
        self.calls: dict[str, list[Any]] = {}

    def close(self) -> None:
        """Do nothing, since closing the cluster ends the calls with an error."""


def call_within[T](
    cluster: ClusterClients, calls: Mapping[str, Callable[[], T]], timeout_ms: int
) -> dict[str, T | StreamlogError]:
    """Make a call for each queue concurrently, and return their results or errors."""
    if not calls:
        return {}
    runtime, overdue = runtime_of(cluster), component_of(cluster, _Overdue).calls
    deadline_ms = runtime.clock.monotonic_ms() + timeout_ms
    started: dict[str, tuple[list[Any], Waiter]] = {}
    for name, call in calls.items():
        if overdue.get(name) != []:
            overdue.pop(name, None)
            started[name] = [], runtime.waiter()
            runtime.spawn("streamlog-queue-status", partial(_run, call, *started[name]))
    late = StreamlogTimeoutError("reading the state of share groups timed out; a broker may be down")
    results: dict[str, T | StreamlogError] = dict.fromkeys(calls, late)
    for name, (result, waiter) in started.items():
        waiter.wait(max(0, deadline_ms - runtime.clock.monotonic_ms()))
        if not result:
            overdue[name] = result
        elif isinstance(result[0], Exception) and not isinstance(result[0], StreamlogError):
            raise result[0]
        else:
            results[name] = result[0]
    return results


def _run(call: Callable[[], object], result: list[Any], waiter: Waiter) -> None:
    try:
        result.append(call())
    except Exception as error:
        result.append(error)
    waiter.set()


def default_stem(group_id: str) -> str:
    """Return the preferred name for the default dead-letter topic of a queue."""
    name = re.sub(r"[^a-zA-Z0-9._-]", "-", group_id)[:STEM_CHARACTERS_MAX]
    return f"{name}.failed" if name == group_id else f"{name}-{crc32(group_id.encode()):08x}.failed"


def topic_if_kept(options: Mapping[str, Any], group_id: str) -> str | None:
    """Return the topic of a group's failed jobs, which may not exist yet, or None if the group drops them."""
    if DEAD_LETTERS in options:
        return options[DEAD_LETTERS] or None
    # `Cluster.share_group` stores this option, and Kafka's share consumers do not.
    return default_stem(group_id) if "share.isolation.level" in options else None
