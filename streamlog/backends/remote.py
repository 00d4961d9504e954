"""Connect to clusters outside this process: Apache Kafka, or a directory that its owner serves to workers.

The Kafka backend needs an optional dependency, so it is imported by name on first use.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Any, Final

from streamlog.errors import UnsupportedOperationError
from streamlog.storage.directory import ClusterDirectory

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster

KAFKA: Final = "kafka://"
ADAPTER: Final = "streamlog.backends.kafka.cluster"
SERVED: Final = "STREAMLOG_SERVED"
"""The environment variable that `streamlog streams run --workers` sets for its workers.

It has one `host:port=/path` line per served directory. Opening exactly that path for writing connects to that
address instead.
"""


def connect_kafka(url: str, options: dict[str, Any], state_path: str | None = None) -> Cluster:
    """Connect to a Kafka cluster. Raise UnsupportedOperationError if the `kafka` extra is not installed."""
    from importlib import import_module

    try:
        adapter = import_module(ADAPTER)
    except ModuleNotFoundError as error:
        if error.name != "confluent_kafka":
            raise
        raise UnsupportedOperationError(
            f"connect({url!r}) requires the 'kafka' extra: pip install 'streamlog-embedded[kafka]'"
        ) from error
    connected: Cluster = adapter.connect_kafka(url, state_path, **options)
    return connected


def served_at(path: str) -> str | None:
    """Return the URL at which the directory's owner serves it to this process, or None."""
    for line in os.environ.get(SERVED, "").splitlines():
        address, _, directory = line.partition("=")
        if directory == os.path.realpath(path):
            return KAFKA + address
    return None


def connect_served(url: str, path: str) -> Cluster:
    """Connect to a served directory. State stores are kept in it, as if it were opened locally."""
    # The owner's cluster options apply, so none are passed.
    return connect_kafka(url, {}, ClusterDirectory.streams_path_of(os.path.realpath(path)))


def served(directories: dict[str, str]) -> dict[str, str]:
    """Return the environment variables for a worker, given a mapping from path to "host:port"."""
    return {SERVED: "\n".join(f"{address}={os.path.realpath(path)}" for path, address in directories.items())}
