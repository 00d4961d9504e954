"""Connect to Apache Kafka. Its backend needs an optional dependency."""

from typing import Any, Final

from streamlog.errors import UnsupportedOperationError
from streamlog.runtime import prefork
lazy from streamlog.client.cluster.cluster import Cluster

KAFKA: Final = "kafka://"


def connect_kafka(url: str, options: dict[str, Any]) -> Cluster:
    """Connect to a Kafka cluster. Raise UnsupportedOperationError if the `kafka` extra is not installed."""
    prefork.check_fork_hooks()
    try:
        from streamlog.backends.kafka.cluster import connect_kafka as connect
    except ImportError as error:
        if error.name not in ("confluent_kafka", "confluent_kafka.cimpl"):  # It is missing, or too old.
            raise
        raise UnsupportedOperationError(
            f"connect({url!r}) requires the 'kafka' extra: pip install 'streamlog-embedded[kafka]'"
        ) from error
    return connect(url, **options)
