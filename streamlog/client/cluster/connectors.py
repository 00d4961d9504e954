"""The interface of `Cluster.connectors`.

The implementation is in a higher layer (`connectors`), so its import is lazy.
"""

from typing import Any, Protocol, cast

import msgspec

from streamlog.config.durations import Seconds
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.connectors.control import Control


class ConnectorInfo(msgspec.Struct, frozen=True):
    """A connector as one worker reports it, or as its stored offsets show it. Unknown values are `None`.

    Attributes:
        name: The connector's name.
        kind: `"source"` or `"sink"`.
        state: A state of `Status`. If no reachable worker has the connector, it is `"PAUSED"` or `None`.
        topics: The topics that a source writes to or a sink reads from.
        records: The number of records processed since the worker added the connector.
        refused: The number of records rejected since then.
        error: The error that caused the current retry or failure, if any.
        details: The source's or sink's own report, as in `Status`.
        lag: The number of records that a sink has not read yet.
        offsets: A source's stored position, or a sink's next offset by `"topic-partition"`.
        pid: The ID of the worker's process.
        dead_letters: The connector's dead-letter topic.
        missed: The number of records that were deleted before a sink read them, since the worker added it.
    """

    name: str
    kind: str
    state: str | None = None
    topics: list[str] = []
    records: int | None = None
    refused: int | None = None
    error: str | None = None
    details: dict[str, Any] = {}
    lag: int | None = None
    offsets: dict[str, Any] = {}
    pid: int | None = None
    dead_letters: str | None = None
    missed: int | None = None


class Connectors(Protocol):
    """The connectors of a cluster, available as `cluster.connectors`.

    The methods reach the workers of all processes that use the directory, also from a read-only cluster. On
    Apache Kafka, they reach only the workers that were created with this connection.

    `pause`, `resume`, `restart` and `stop` return the connector's entries of `status` after the change. They
    raise `ConfigError` for an unknown name, and `UnsupportedOperationError` for a connector that runs on
    another connection to Apache Kafka.
    """

    def status(self, timeout: Seconds = 10.0) -> list[ConnectorInfo]:
        """List the connectors: sources first, then by name.

        Args:
            timeout: Maximum time to wait for other processes, in seconds.

        Returns:
            One entry for each worker that has a connector, and one for each other connector that has stored
            offsets.

        Raises:
            StreamlogTimeoutError: A process did not respond in time.
        """

    def offsets(self, name: str) -> dict[str, Any]:
        """Return a source's stored position, or a sink's next offset by `"topic-partition"`.

        Raises:
            ConfigError: The connector has no stored offsets.
        """

    def pause(self, name: str) -> list[ConnectorInfo]:
        """Pause a connector until it is resumed, even if it is restarted or is not running now.

        Raises:
            ReadOnlyError: The cluster is read-only, and no worker has the connector.
        """

    def resume(self, name: str) -> list[ConnectorInfo]:
        """Resume a paused connector, or let it run the next time it is started.

        Raises:
            ReadOnlyError: The cluster is read-only, and no worker has the connector.
        """

    def restart(self, name: str) -> list[ConnectorInfo]:
        """Restart a running, stopped or failed connector from its stored offsets.

        Raises:
            IllegalStateError: No worker has the connector.
        """

    def stop(self, name: str) -> list[ConnectorInfo]:
        """Stop a connector after its current batch. Its worker keeps waiting, so that it can be restarted.

        Raises:
            IllegalStateError: No worker has the connector.
        """

    def reset(self, name: str, *, url: str | None = None) -> None:
        """Make a connector copy everything again on its next run. What it has copied so far remains.

        Args:
            name: A connector that is not running.
            url: For change data capture, the database whose replication slot is dropped. Defaults to the URL
                of the last run, without its password. An empty string leaves the slot alone.

        Raises:
            ConfigError: There is no such connector.
            IllegalStateError: The connector is running.
            ConnectorError: The slot could not be dropped. Nothing has changed.
            ReadOnlyError: The cluster is read-only.
        """

    def delete(self, name: str, *, url: str | None = None) -> None:
        """Remove a connector's offsets, paused state and replication slot. Its topics and its target remain.

        A sink that stores positions in its target resumes from them if it is added again. The arguments and
        errors are those of `reset`.
        """


class ConnectorsMixin:
    """The `connectors` property of `Cluster`."""

    @property
    def connectors(self) -> Connectors:
        """The status and controls of the connectors, whichever process runs them.

        Example:
            ```python
            for connector in cluster.connectors.status():
                if connector.state == "FAILED":
                    cluster.connectors.restart(connector.name)
            ```
        """
        return Control(cast("Cluster", self))
