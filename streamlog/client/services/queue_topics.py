"""The topics that a queue has read, but that its latest declaration omits.

A share group keeps every topic, so its own state cannot show that one has moved to another queue. `Cluster.flow` and
that queue's workers need to know. The omitted topics are stored in the flow topic, and most queues have none.
"""

from contextlib import suppress
from typing import Final
lazy from collections.abc import Iterable

from streamlog.client.cluster_core import backend_of, is_remote
from streamlog.client.services.cluster_clients import admin_of
from streamlog.client.services.flow_registry import latest_values, write_values
from streamlog.core.cluster.cluster_image import FLOW_TOPIC
from streamlog.errors import StreamlogError
lazy from streamlog.client.services.cluster_clients import ClusterClients

KEY_PREFIX: Final = "omitted-topics:"
"""It is followed by the queue's name. The value has the topics, separated by spaces."""


def note_declaration(cluster: ClusterClients, queue: str, topics: Iterable[str]) -> None:
    """Store which of its earlier topics a queue is now declared without."""
    with suppress(StreamlogError):  # a queue also works for a user who may not write the flow topic
        if is_remote(cluster) and FLOW_TOPIC not in backend_of(cluster).topics:
            return
        known = {*admin_of(cluster).share_groups().topics(queue), *topics}
        if len(known) > 1:
            _store(cluster, queue, sorted(known.difference(topics)))


def note_deletion(cluster: ClusterClients, queue: str) -> None:
    with suppress(StreamlogError):
        _store(cluster, queue, [])


def _store(cluster: ClusterClients, queue: str, omitted: list[str]) -> None:
    if omitted_topics(cluster).get(queue, []) != omitted:
        write_values(cluster, {(KEY_PREFIX + queue).encode(): " ".join(omitted).encode() or None})


def omitted_topics(cluster: ClusterClients) -> dict[str, list[str]]:
    """Return the omitted topics of each queue that has any."""
    if FLOW_TOPIC not in backend_of(cluster).topics or cluster.topic(FLOW_TOPIC)[0].leader is None:
        return {}  # a read would wait for a leader
    prefix = KEY_PREFIX.encode()
    return {
        key.removeprefix(prefix).decode(errors="replace"): value.decode(errors="replace").split()
        for key, value in latest_values(cluster).items()
        if key and value and key.startswith(prefix)
    }
