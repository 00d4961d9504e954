"""`Cluster.describe_partitions` and `Cluster.ui`, which show a cluster's state to monitors and to people.

The web console is in a higher layer (`ui`), so its import is lazy.
"""

from collections.abc import Callable
from typing import Protocol, Self, cast

from streamlog.client.cluster_core import ClusterCore, check_open
from streamlog.client.handles import (
    TopicList,
    listed,
    name_of,
)
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.cluster.partition_states import PartitionState, partition_states
lazy from streamlog.ui import console as ui_console


class Console(Protocol):
    """A running web console, returned by `Cluster.ui`. It closes when a `with` block exits."""

    @property
    def url(self) -> str:
        """The address to open in a browser. It includes the access token."""

    @property
    def port(self) -> int:
        """The port on 127.0.0.1."""

    def close(self) -> None:
        """Stop the console and release its port. This method is idempotent."""

    def __enter__(self) -> Self: ...
    def __exit__(self, *_: object) -> None: ...


class InspectionMixin(ClusterCore):
    """The methods of `Cluster` that show its state."""

    def describe_partitions(self, topics: TopicList | None = None) -> dict[str, tuple[PartitionState, ...]]:
        """Return the leaders, replicas, offsets and sizes of many partitions in one call.

        Unlike the properties of `Partition`, this method does not wait for a failover. The offsets of a
        partition that has no usable leader are `None`.

        Args:
            topics: The topic name or names. Defaults to `Cluster.topics`.

        Returns:
            The partitions of each topic, in order of their numbers. Topics that do not exist are omitted.
        """
        check_open(self)
        return partition_states(self._backend, None if topics is None else map(name_of, listed(topics)))

    def ui(self, port: int = 0, allow_changes: bool = False, allow_faults: bool = False) -> Console:
        """Start the web console for this cluster in background threads.

        The console listens on 127.0.0.1 and requires the token in its `url`. Closing the cluster also closes
        it. A notebook displays the result as a link. This method requires the `ui` extra.

        Args:
            port: The port to listen on. With 0, a free port is chosen.
            allow_changes: Allow producing, changing topics, resetting offsets, controlling connectors, and
                SQL statements that change something. By default, the console only reads.
            allow_faults: Allow crashing, pausing and disconnecting brokers. This works only in the process
                that runs the brokers.

        Returns:
            The console. Open its `url` in a browser.

        Raises:
            ListenerError: The port is unavailable.
            UnsupportedOperationError: The `ui` extra is not installed.
            ConfigError: An argument is invalid.

        Example:
            ```python
            with cluster.ui() as console:
                input(f"Open {console.url} and press Enter to stop")
            ```
        """
        check_open(self)
        directory = self._backend.directory
        console = ui_console.Console(
            cast("Cluster", self),
            ":memory:" if directory.in_memory else directory.location,
            port=port,
            allow_changes=allow_changes,
            allow_faults=allow_faults,
            on_close=lambda: unregister(),
        )
        unregister: Callable[[], None] = self._components.add(console)
        return console
