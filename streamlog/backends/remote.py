"""Connect to Apache Kafka.

The Kafka backend needs an optional dependency, so it is imported by name on first use.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from streamlog.errors import UnsupportedOperationError

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster

KAFKA: Final = "kafka://"
ADAPTER: Final = "streamlog.backends.kafka.cluster"


def connect_kafka(url: str, options: dict[str, Any]) -> Cluster:
    """Connect to a Kafka cluster. Raise UnsupportedOperationError if the `kafka` extra is not installed."""
    from importlib import import_module

    try:
        adapter = import_module(ADAPTER)
    except ImportError as error:
        if error.name not in ("confluent_kafka", "confluent_kafka.cimpl"):  # It is missing, or too old.
            raise
        raise UnsupportedOperationError(
            f"connect({url!r}) requires the 'kafka' extra: pip install 'streamlog-embedded[kafka]'"
        ) from error
    connected: Cluster = adapter.connect_kafka(url, **options)
    return connected
