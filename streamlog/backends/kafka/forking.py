"""Let a forked child use the Kafka clusters that its parent had open.

    Cluster, Topic, ConsumerGroup --> CurrentConnection --> the Connection of this process
    producers and consumers ------------------------------> the Connection that created them

The parent's connection raises StoreForkedError in the child. Its librdkafka clients are neither used nor
destroyed there (see `handles`). The child's connection creates its own at first use.
"""

import weakref
from typing import Any, Final, cast

from streamlog.client.cluster.inherited import continue_in_child
from streamlog.runtime.hooks import forks
lazy from streamlog.backends.kafka.connection import Connection
lazy from streamlog.client.cluster.registry import OpenCluster

_watched: Final[weakref.WeakSet[OpenCluster]] = weakref.WeakSet()


class CurrentConnection:
    """The backend of a Kafka cluster. It has the attributes of this process's connection."""

    kind: Final = "kafka"  # not forwarded, because the fork hooks read it

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    def __getattr__(self, name: str) -> Any:
        if name.startswith("__"):
            raise AttributeError(name)
        return getattr(self.get(), name)

    @property
    def closed(self) -> bool:
        return self.get().closed

    @closed.setter
    def closed(self, closed: bool) -> None:
        self._connection.closed = closed

    def get(self) -> Connection:
        """Return the connection of this process."""
        forks.notice()
        return self._connection

    current_connection = property(get)

    def renew(self) -> None:
        """Replace the parent's connection in a forked child."""
        self._connection = self._connection.for_child()


def watch(opened: OpenCluster) -> None:
    """Make a cluster survive forks until it is closed."""
    _watched.add(opened)


def _in_child() -> None:
    for opened in list(_watched):
        if opened.handles:
            cast("CurrentConnection", opened.backend).renew()
            continue_in_child(opened)


forks.in_child(_in_child)
